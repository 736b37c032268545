"""Some tests have a short form for CI, and an exhaustive one for ``./test.sh chaos --only exhaustive``."""

import os

IS_EXHAUSTIVE = bool(os.environ.get("SWARMD_EXHAUSTIVE"))
FILES = (
    "integration/hosts/test_bench.py",
    "integration/hosts/test_damaged_files.py",
    "integration/hosts/test_install.py",
    "integration/images/test_images_survive_kill.py",
    "integration/managers/test_replication.py",
    "integration/networks/test_published_ports.py",
    "integration/upgrades/test_standby_with_0_2_0.py",
    "tests/worker/volumes/standbys/test_helper.py",
    "tests/worker/volumes/standbys/test_renames.py",
    "tests/simulation/test_error_rates.py",
    "tests/simulation/test_scaling.py",
    # These use the load generator, which slows down in the short form.
    "integration/services/test_services.py",
    "integration/services/test_updates_under_load.py",
)
