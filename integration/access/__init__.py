"""Credentials: pipelines, roles, revocation and the audit log."""
