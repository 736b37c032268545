"""Connections between managers and nodes that cannot reach each other directly."""
