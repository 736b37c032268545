"""The load of services: measurements, and the decisions on error rates, autoscaling and sleep."""
