"""The catalog and the files of restore points, which the daemon and its helper processes share."""
