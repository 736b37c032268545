"""What managers report: problems, the progress of operations, metrics and the webhook."""
