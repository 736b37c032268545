"""The twin rule: protecting a stack never makes it worse. ``oracle`` has the rules.

``SWARMD_TWIN_SEEDS=17:18 pytest tests/simulation/twin -k seed`` repeats a seed.
"""

import asyncio

import pytest

from common.features import PAIRS, SUPPORTED
from manager.status.problems.survey import Survey
from tests.simulation.test_seeds import seeds
from tests.simulation.twin.faults import SWARMS, Fault, Faults, Setup, setup_of
from tests.simulation.twin.oracle import Oracle, Rule
from tests.simulation.twin.run import run
from worker.agent import paired_tasks

pytestmark = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited"
)  # of killed daemons

ONE_MANAGER, FIVE_HOSTS = SWARMS[-2:]
WITHOUT_PAIRS = tuple(feature for feature in SUPPORTED if feature != PAIRS)
NEEDS_PAIRS = {
    "a lost quorum": (Setup((Fault("lose_quorum", 30),), ONE_MANAGER), Rule.OUTAGE),
    "a cut from the leader": (Setup((Fault("cut_from_leader", 40),), ONE_MANAGER), Rule.LOSS),
    "a cut from all hosts": (Setup((Fault("isolate", 40),)), Rule.AMOUNT),
    "a restart with autolock": (Setup((Fault("restart", 90),), has_autolock=True), Rule.LOSS),
    "a power cut of all hosts": (Setup((Fault("cut_all_power", 110),)), Rule.LOSS),
}
HARMLESS = {
    "the quorum is lost during a slow restart": Setup(
        (Fault("restart", 40), Fault("lose_quorum", 35, after=25)), ONE_MANAGER
    ),
    "swarmd restarts on all hosts at once": Setup((Fault("restart_all", 30),), FIVE_HOSTS, seed=5),
}


def check(oracle: Oracle, caplog):
    if oracle.violations:
        pytest.fail("\n".join([oracle.violations[0].value, *oracle.log]), pytrace=False)
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"


@pytest.mark.parametrize("seed", seeds("SWARMD_TWIN_SEEDS", "0:3"))
def test_the_protected_stack_of_a_seed_is_no_worse_than_its_twin(seed, tmp_path, caplog):
    check(run(setup_of(seed), tmp_path), caplog)


@pytest.mark.parametrize("case", NEEDS_PAIRS)
def test_a_pair_keeps_the_rule(case, tmp_path, caplog):
    check(run(NEEDS_PAIRS[case][0], tmp_path), caplog)


@pytest.mark.parametrize("case", NEEDS_PAIRS)
def test_a_swarm_without_pairs_breaks_the_rule(case, tmp_path):
    setup, rule = NEEDS_PAIRS[case]
    assert {rule, Rule.IDLE} <= set(run(setup, tmp_path, WITHOUT_PAIRS).violations)


def test_the_oracle_rejects_a_source_that_resumes_without_a_lease(tmp_path, monkeypatch):
    def resumes(contacts, *, is_paused):
        return 5 <= min(contacts.leader, contacts.grantor) < 45

    monkeypatch.setattr(paired_tasks, "must_pause", resumes)
    monkeypatch.setattr("worker.agent.lease.GRANT_SECONDS", 100)
    assert Rule.ONE_WRITER in run(Setup((Fault("isolate", 50),)), tmp_path).violations


@pytest.mark.parametrize("case", HARMLESS)
def test_the_stack_loses_nothing_and_keeps_serving(case, tmp_path, caplog):
    check(oracle := run(HARMLESS[case], tmp_path), caplog)
    assert (oracle.lost_rows, oracle.own_outage_seconds) == (0, 0)


def test_a_source_that_regains_its_standby_after_the_fence_loses_nothing(tmp_path, caplog):
    faults = Fault("isolate", 35), Fault("cut_from_leader", 70)
    check(oracle := run(Setup(faults, ONE_MANAGER, failover_after=60.0), tmp_path), caplog)
    assert (oracle.failovers, oracle.lost_rows) == (1, 0)


@pytest.mark.parametrize(
    ("has_autolock", "command"), [(True, "swarm unlock"), (False, "node recover")]
)
def test_the_advice_for_a_stopped_source_without_failover(
    has_autolock, command, tmp_path, monkeypatch
):
    incidents, returned = [], Oracle.returned

    def survey_before_return(oracle, name):
        store = oracle._swarm.leader.store
        survey = Survey(store.state, {}, store.now(), has_quorum=True)
        list(survey.steps())
        incidents.extend(survey.incidents)
        returned(oracle, name)

    monkeypatch.setattr(Oracle, "returned", survey_before_return)
    run(Setup((Fault("restart", 45),), has_autolock=has_autolock, failover_after=None), tmp_path)
    (incident,) = incidents
    assert incident.command.startswith(f"swarmctl {command}")


def test_an_idle_protected_stack_writes_no_raft_entry(tmp_path, caplog):
    check(run(Setup(()), tmp_path, quiet_seconds=120), caplog)


@pytest.mark.parametrize(("dies", "failovers"), [(True, 0), (False, 1)])
def test_a_source_that_misses_a_write_without_a_leader_fails_over_only_after_the_repair(
    dies, failovers, tmp_path, monkeypatch
):
    async def miss_write(faults, seconds):
        name = faults._oracle.source
        standbys = faults._swarm.hosts[name].daemon.sync.standbys
        await standbys.tracker.turn_off("a write")
        if dies:
            standbys._sending.has_room = lambda **_: False
            await asyncio.sleep(2)
            await faults.cut_power(seconds, name)

    monkeypatch.setattr(Faults, "miss_write", miss_write, raising=False)
    faults = Fault("cut_from_leader", 60), Fault("miss_write", 60, after=1)
    oracle = run(Setup(faults, ONE_MANAGER), tmp_path)
    assert (oracle.failovers, oracle.lost_rows) == (failovers, 0)
    assert Rule.SETTLES not in oracle.violations
