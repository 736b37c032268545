"""Routes on the managers: host names, their certificates, and the nodes that serve them."""
