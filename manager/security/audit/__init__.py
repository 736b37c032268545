"""The audit log of a manager: which requests are recorded, how records are stored, and how they are read."""
