"""swarmctl dashboard: a web page on loopback, and the server between it and the API."""
