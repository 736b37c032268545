"""Restores of volumes and of whole swarms from backups."""
