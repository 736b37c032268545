"""Restore points of a standby, and the rewind of its volumes to one."""
