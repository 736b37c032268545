"""Long runs that try to break a swarm: ``./test.sh chaos``."""
