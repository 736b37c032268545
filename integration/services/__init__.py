"""Services, updates, jobs and secrets."""
