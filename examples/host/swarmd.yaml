# Settings of swarmd; docs/reference/swarmd.md lists all of them. "systemctl restart swarmd" applies changes; containers go on.
# For log-level, label and node-generic-resources "systemctl reload swarmd" is enough.
#
# log-level: info
# label: [disk=ssd]
# default-address-pool: ["base=172.30.0.0/16,size=24"]
# share-rate: 20MB          # a second, for images that other nodes get from this one
