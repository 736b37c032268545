"""Programs that swarmctl sends to the hosts and runs there, as root."""
