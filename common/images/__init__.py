"""Image references, manifests, registry credentials and ignore rules."""
