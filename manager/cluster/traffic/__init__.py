"""Switches the encryption of all overlay traffic on and off."""
