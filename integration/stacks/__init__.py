"""Compose files and stacks."""
