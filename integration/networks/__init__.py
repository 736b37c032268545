"""Bridges, overlays, names and published ports."""
