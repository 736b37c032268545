"""Credentials for the API port: their files, Docker's contexts, and ``swarmctl access``."""
