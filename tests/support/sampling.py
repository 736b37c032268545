"""A pytest plugin for ``--sample``, with which ``./test.sh`` leaves most repetitions of a test to ``./test.sh all``.

A property gets a tenth of its examples (tests/conftest.py). A test with the parameter ``seed``, or one in ``SLOW``,
runs its first variant and every tenth after it. A file in ``SLOW`` runs every fourth of its tests. Tests of mutants,
and those in ``LONG``, do not run at all.
"""

from collections import defaultdict

import pytest

STRIDE = 10
SLOW_STRIDE = 4
SLOW = (
    "tests/cli/swarmctl/cluster/",
    "tests/cli/swarmctl/compose/",
    "tests/cli/swarmd/node/test_keys.py",
    "tests/common/test_error_codes.py",
    "tests/manager/api/",
    "tests/manager/data/",
    "tests/manager/orchestrator/test_gaps.py",
    "tests/manager/raft/test_full_disk.py",
    "tests/manager/raft/test_three_members.py",
    "tests/manager/routes/",
    "tests/manager/security/",
    "tests/manager/services/stacks/",
    "tests/manager/status/",
    "tests/manager/store/",
    "tests/manager/volumes/",
    "tests/models/",
    "tests/simulation/",
    "tests/stories/",
    "tests/worker/agent/",
    "tests/worker/api/",
    "tests/worker/balancer/",
    "tests/worker/containers/",
    "tests/worker/images/",
    "tests/worker/volumes/",
)
"""Mostly scenarios, which take four fifths of the time. Files named ``*_tables.py`` among them run whole."""
LONG = (
    "tests/manager/api/test_field_effects.py::test_each_field_changes_what_the_swarm_does[services]",
    "tests/manager/images/test_scale.py::test_the_catalog_of_the_largest_swarm",
    "tests/manager/routes/dns/test_challenges.py::test_without_a_provider_no_dns_module",
    "tests/manager/routes/dns/test_record_loop.py::test_a_dead_host_with_1000_names",
    "tests/manager/routes/dns/test_record_loop.py::test_a_zone_that_is_gone_is_given_up_a_week",
    "tests/manager/services/stacks/test_releases.py::test_the_last_good_release_outlives_the_limits",
    "tests/manager/services/stacks/test_settings.py::test_no_release_opens_a_route",
    "tests/simulation/raft/test_determinism.py::test_a_seed_repeats_its_run_whatever",
    "tests/simulation/test_dispatch.py::test_no_node_is_wrongly_down",
    "tests/simulation/test_schedules.py::test_no_run_is_doubled_or_lost",
    "tests/stories/test_stories.py::test_story[migration_cases]",
    "tests/test_error_text.py::test_only_the_listed_functions",
    "tests/test_examples_repeat.py::test_a_seed_gives_its_own_examples",
    "tests/worker/agent/test_volume_sync.py::test_a_truncated_inventory_has",
    "tests/worker/volumes/standbys/test_instant.py::test_parallel_reads_find",
)
"""Prefixes of test ids. Each takes several seconds."""
MUTANTS = "test_the_tables_kill_every_mutant"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--sample",
        action="store_true",
        help="run a tenth of the seeds, slow variants and property examples of each unit test",
    )


@pytest.hookimpl(trylast=True)  # after -k, so that a variant which it names is not dropped
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if not config.getoption("sample"):
        return
    by_test = defaultdict(list)
    slow_tests = defaultdict(dict)
    dropped = set()
    for item in items:
        is_slow = item.nodeid.startswith(SLOW) and not item.path.stem.endswith("_tables")
        if item.nodeid.startswith(LONG) or item.originalname == MUTANTS:
            dropped.add(item)
        elif is_slow or "seed" in item.fixturenames:
            by_test[item.parent, item.originalname].append(item)
            numbers = slow_tests[item.path]
            if is_slow and numbers.setdefault(item.originalname, len(numbers)) % SLOW_STRIDE:
                dropped.add(item)
    for variants in by_test.values():
        dropped.update(set(variants) - set(variants[::STRIDE]))
    config.hook.pytest_deselected(items=[item for item in items if item in dropped])
    items[:] = [item for item in items if item not in dropped]
