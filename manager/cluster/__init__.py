"""What makes nodes one cluster: node certificates, roles, the feature gate, forwarding and the control loop."""
