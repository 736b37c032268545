"""Data and swarms of earlier releases."""
