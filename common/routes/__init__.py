"""Routes: HTTP requests reach a service by host name and path."""
