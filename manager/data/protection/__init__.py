"""The protection of stacks: the loop that keeps it on their services, and the checks of ``stack protect``."""
