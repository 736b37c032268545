"""Credentials and the API port on which managers accept them."""
