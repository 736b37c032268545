"""The source and the target of a standby."""
