"""Clones of stacks, and the rehearsals of releases on them."""
