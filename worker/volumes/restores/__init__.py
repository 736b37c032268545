"""Restores volumes from backups."""
