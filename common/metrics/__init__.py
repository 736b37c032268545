"""What nodes report about their resource usage, and the arithmetic of time series."""
