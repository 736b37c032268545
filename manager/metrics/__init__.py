"""Prometheus metrics, resource usage across nodes, and the webhook (README.md)."""
