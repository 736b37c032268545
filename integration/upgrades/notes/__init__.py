"""The tests of the upgrade notes in CHANGELOG.md. ``scenarios.py`` explains how to write one."""
