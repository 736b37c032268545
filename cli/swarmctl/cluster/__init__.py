"""``swarmctl cluster``: installs, joins and upgrades hosts over ssh."""
