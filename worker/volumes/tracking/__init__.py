"""Change tracking: tells the source of a standby which sectors of its disk were written."""
