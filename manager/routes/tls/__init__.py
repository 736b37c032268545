"""Gets the certificates of routes: from the local CA, from users, and from an ACME CA."""
