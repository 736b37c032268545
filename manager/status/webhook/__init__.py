"""The webhook, which announces the problems of the swarm (README.md)."""
