"""Users' data: volumes, their moves between nodes, backups and restores."""
