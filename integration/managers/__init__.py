"""Raft, roles, certificates and the loss of nodes."""
