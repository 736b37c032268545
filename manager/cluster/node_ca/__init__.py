"""The cluster's certificate authority: issues certificates to nodes and rotates the root CA."""
