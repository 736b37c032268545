"""HTTPS routes, with the real HAProxy."""
