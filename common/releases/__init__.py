"""The order of the writes of a release, for the leader and for swarmctl."""
