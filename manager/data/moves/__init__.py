"""Volume moves: when they start, where they go, and their state machine."""
