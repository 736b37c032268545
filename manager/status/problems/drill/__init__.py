"""The drill: what the loss of a node would do, by the real control loops on a copy of the state."""
