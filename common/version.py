"""The version of swarmd, and of the Docker release whose API it implements."""

VERSION = "0.5.0"
ENGINE_VERSION = "28.2.2"
"""The last Docker release with API 1.50. Clients compare ``Version`` and ``ServerVersion`` with Docker's releases."""
