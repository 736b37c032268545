from tests.support.reporting_swarm import swarm, swarmctl, workers

__all__ = ["swarm", "swarmctl", "workers"]
