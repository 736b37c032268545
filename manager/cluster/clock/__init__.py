"""Swarm time: how managers read it, and how the leader keeps it."""
