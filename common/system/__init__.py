"""The clock, files, logging and limits of a process."""
