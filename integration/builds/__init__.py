"""Image builds through every client."""
