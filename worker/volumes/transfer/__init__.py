"""Copies the directory tree of a volume from one node to another."""
