"""Computes the problems of the swarm from its state. Pure."""
