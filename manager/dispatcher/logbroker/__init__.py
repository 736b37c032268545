"""The log broker: reads the logs of tasks from their nodes."""
