"""Restore points of stacks, and rewinds to them."""
