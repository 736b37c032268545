"""Backups of the state, images and volumes with restic: the side of the managers."""
