"""Rebalancing: moves tasks to nodes that have joined or come back."""
