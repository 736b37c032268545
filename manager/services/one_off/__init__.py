"""One-off commands: temporary jobs with the settings of a service."""
