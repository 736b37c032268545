"""A swarm with routes under load, for ``./test.sh chaos --only routes`` and its short form."""
