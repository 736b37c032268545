"""Access control that managers and workers share: grants, the caller of a request, and rulings of endpoints."""
