"""Volumes in a swarm."""
