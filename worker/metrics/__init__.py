"""Samples the resource usage of this node and its containers (README.md)."""
