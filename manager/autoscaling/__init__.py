"""Measures the load of services, and decides on autoscaling and sleep."""
