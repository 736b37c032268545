"""The streams between the source and the target of a move or a standby."""
