"""Addresses, ports and options of networks."""
