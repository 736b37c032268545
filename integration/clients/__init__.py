"""swarmctl, Docker's clients and the Engine API."""
