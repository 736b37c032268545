"""Recovery of the volumes of a lost node."""
