"""Operations on the data in volumes: moves, backups, restores, recoveries and standbys."""
