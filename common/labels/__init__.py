"""The ``swarmd.*`` labels: settings that the Docker Engine API has no field for."""
