"""The agent's work in a backup: saves volumes with restic while their writers are frozen."""
