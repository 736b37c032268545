"""Numbers and patterns as users write them, and text for messages."""
