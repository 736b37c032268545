"""Hosts, clusters, images and clients for the integration tests, chaos runs and benchmarks."""
