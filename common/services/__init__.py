"""Queries and settings of services and their tasks. Pure."""
