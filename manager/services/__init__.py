"""What is built on the orchestrator: stack releases, one-off commands and rebalancing."""
