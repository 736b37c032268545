"""Access control that managers and workers share: grants, the caller of a request, and permissions of endpoints."""
