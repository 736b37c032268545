"""The runtime, confinement and lifecycle of containers."""
