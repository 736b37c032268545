"""Standbys: where they are, when they are updated, and the failover to one."""
