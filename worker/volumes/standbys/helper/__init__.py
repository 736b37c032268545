"""The helper process that does the file work of one sync of a standby."""
