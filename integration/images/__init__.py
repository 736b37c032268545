"""Image storage, registries and sharing between nodes."""
