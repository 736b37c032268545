"""Prometheus metrics and resource usage across nodes (README.md)."""
