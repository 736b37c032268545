"""Releases of stacks: their history, their outcome, and rollbacks."""
