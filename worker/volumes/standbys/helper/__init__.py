"""The helper process that does the file work of one pass of a standby."""
