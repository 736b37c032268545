"""Metrics with a real Prometheus, resource usage, and the webhook."""
