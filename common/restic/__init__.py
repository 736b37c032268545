"""Runs restic, which stores the backups."""
