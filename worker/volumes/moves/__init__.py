"""The source and the target of a volume move."""
