"""``GET /swarmd/overview``: a compact summary of the swarm for dashboards, and a stream of its changes."""
