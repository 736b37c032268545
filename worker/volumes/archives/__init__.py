"""Archives: the restore points of a standby that has ended, on their way to its successor."""
