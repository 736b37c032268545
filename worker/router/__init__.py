"""The router: drives the HAProxy that serves routes on ports 80 and 443."""
