"""The policy of the role ``deploy``: what belongs to its stacks, and what it may store."""
