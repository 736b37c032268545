"""Writes records through the user's DNS provider: DNS-01 challenges, and the addresses of routers."""
