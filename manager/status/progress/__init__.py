"""The status of each kind of operation, as a pure function of the store and the time."""
