"""Serialization of model objects, errors and saved swarms."""
