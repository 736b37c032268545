"""The restrictions of the role ``deploy`` on a node. Loaded only when a credential is used."""
