"""The volumes of a clone: restores whose source is on this node."""
