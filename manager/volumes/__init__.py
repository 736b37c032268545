"""Volume claims: which node has the data of each slot, and what follows from that. Pure."""
