"""Binds, devices and ports of protected stacks, with all control loops in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.features import PAIRS, SUPPORTED
from common.labels.table import MOUNTS
from common.model.container_spec import BindOptions, Mount, MountType
from common.model.host_checks import CheckResult
from common.model.node import NodeState
from common.model.protection import Protection
from common.model.service import Replicated
from common.model.task import TaskState
from common.protocol.host_messages import HostResults
from manager.cluster.reasons import Code
from manager.data.backups.exclusions import excluded_mounts
from manager.data.standbys.failover import failover_plan
from manager.dispatcher.assignments.host_checks import checks_of, result_updates
from manager.store.changes import Delete, Update
from manager.volumes import host_needs
from manager.volumes.groups import groups_on
from manager.volumes.uncovered import uncovered_data
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site

FILES, EMPTY, MISSING, PRESENT = (
    CheckResult.FILES,
    CheckResult.EMPTY,
    CheckResult.MISSING,
    CheckResult.PRESENT,
)
DATA = Mount(type=MountType.BIND, source="/srv/{{.Node.Hostname}}", target="/files")
CREATED = replace(DATA, bind_options=BindOptions(create_mountpoint=True))
READ = replace(DATA, read_only=True)


@asynccontextmanager
async def shop(*mounts, has_volume=True, guards=True, declared="", run=None, on=""):
    """The service "app" on w1 with these mounts, and an idle w2."""
    async with site(SHOP, (), on=on) as found:
        spec = found.state.services["db"].spec
        container = spec.task_template.container_spec
        own = (Mount(source="own", target="/own"),) * has_volume
        container = replace(container, mounts=(*own, *mounts), labels=run or {})
        template = replace(spec.task_template, container_spec=container)
        labels = SHOP | {MOUNTS.name: declared}
        await found.world.create(
            "app", replace(spec, name="app", labels=labels, task_template=template)
        )
        await found.advance(10)
        await found.join("w2")
        await protect(found.world, protection=Protection(guards_binds=guards))
        await found.advance(15)
        yield found


def asked(found, host):
    return checks_of(found.state, found.state.nodes[found.ids[host]]).checks


async def report(found, **results):
    for host, result in results.items():
        keys = ("not assigned", *(check.key for check in asked(found, host)))
        message = HostResults(results=dict.fromkeys(keys if result else (), result))
        [update] = result_updates(found.state, found.ids[host], message)
        if change := update.change(found.state):
            await found.world.store.propose([change])


def hosts(found):
    return [key.partition("@")[2] for key in found.rows("app")]


@pytest.mark.parametrize("has_volume", [True, False])
@pytest.mark.parametrize(
    ("mounts", "options", "source", "target", "code"),
    [
        ([DATA], {}, FILES, EMPTY, Code.BIND_WITHOUT_FILES),
        ([CREATED], {}, FILES, MISSING, Code.BIND_WITHOUT_FILES),
        ([DATA], {"declared": "/files:shared"}, FILES, EMPTY, Code.BIND_WITHOUT_FILES),
        ([DATA], {"declared": "/files/:disposable"}, FILES, EMPTY, None),
        ([CREATED], {"guards": False}, FILES, MISSING, None),
        ([DATA], {}, FILES, FILES, None),
        ([READ], {"guards": False}, PRESENT, MISSING, Code.HOST_LACKS),
        ([], {"run": {"swarmd.run.device": "/dev/ttyUSB0"}}, PRESENT, MISSING, Code.HOST_LACKS),
        ([Mount(target="/cache")], {}, None, None, None),
    ],
)
async def test_a_service_leaves_only_for_a_host_with_what_it_needs(
    has_volume, mounts, options, source, target, code
):
    async with shop(*mounts, has_volume=has_volume, **options) as found:
        await report(found, w1=source, w2=target)
        await found.lose()
        await found.advance(45)
        assert hosts(found) == ([] if code else ["w2"])
        if code and has_volume:
            [group] = groups_on(found.state, found.ids["w1"])
            assert failover_plan(found.state, group, found.made.clock.now()).code is code
        if code:
            await found.set_state("w1", NodeState.READY)
            await found.advance(20)
            assert hosts(found) == ["w1"]


@pytest.mark.parametrize(
    ("source", "target", "loses"),
    [
        (FILES, None, True),
        (FILES, CheckResult.UNREADABLE, True),
        (CheckResult.UNREADABLE, EMPTY, True),
        (None, EMPTY, True),
        (None, PRESENT, False),
        (None, None, False),
        (EMPTY, MISSING, False),
        (PRESENT, PRESENT, False),
    ],
)
def test_results_that_lose_files(source, target, loses):
    assert host_needs.loses_files(source, target) is loses


async def test_without_a_task_history_it_waits_until_the_files_are_provided():
    async with shop(DATA, has_volume=False) as found:
        await report(found, w1=FILES, w2=EMPTY)
        await found.lose()
        tasks = list(found.state.tasks_of_service("app"))
        await found.world.store.propose(
            [Delete(table="task", id=task.id, basis=task.version) for task in tasks]
        )
        await found.advance(20)
        [task] = found.state.tasks_of_service("app")
        assert task.status.state is TaskState.PENDING
        assert "path /srv/w2 is empty on w2" in task.status.err
        await report(found, w2=FILES)
        await found.advance(10)
        assert hosts(found) == ["w2"]


async def test_a_further_replica_may_start_empty():
    async with shop(DATA, has_volume=False) as found:
        await report(found, w1=FILES, w2=EMPTY)
        service = found.state.services["app"]
        spec = replace(service.spec, mode=Replicated(replicas=2))
        await found.world.store.propose([Update(object=replace(service, spec=spec))])
        await found.advance(10)
        assert sorted(hosts(found)) == ["w1", "w2"]


async def test_the_standby_goes_to_a_node_with_the_bind_and_moves_avoid_others():
    async with shop(READ) as found:
        await found.join("w3")
        await report(found, w1=PRESENT, w2=MISSING, w3=PRESENT)
        await found.advance(40)
        assert list(found.standbys()) == ["w3"]
        with pytest.raises(ConflictError, match="path /srv/w2 is missing"):
            await found.move("w2")


async def test_only_changed_results_of_assigned_checks_are_stored():
    async with shop(DATA) as found:
        assert host_needs.unconfirmed(found.state, "shop")
        await report(found, w1=FILES, w2=CheckResult.USED_FILES)
        stored = [[*found.state.nodes[key].check_results.values()] for key in found.ids.values()]
        assert stored == [[CheckResult.USED_FILES], [FILES]]
        assert not host_needs.unconfirmed(found.state, "shop")
        index = found.state.index
        await report(found, w1=FILES, w2=FILES)
        assert found.state.index == index
        await protect(found.world, protection=None)
        await report(found, w1=FILES)
        assert found.state.nodes[found.ids["w1"]].check_results == {}


async def test_nothing_is_asked_of_an_excluded_node_or_before_the_feature():
    async with shop(DATA, on="node.hostname==w1") as found:
        assert ([check.subject for check in asked(found, "w1")], asked(found, "w2")) == (
            ["/srv/w1"],
            (),
        )
        older = replace(found.state.cluster(), features=SUPPORTED[: SUPPORTED.index(PAIRS)])
        await found.world.store.propose([Update(object=older)])
        assert asked(found, "w1") == ()


async def test_checks_beyond_the_limit_are_named_as_unconfirmed(monkeypatch):
    monkeypatch.setattr(host_needs, "CHECKS_PER_STACK_MAX", 1)
    async with shop(DATA, replace(READ, source="/more", target="/more")) as found:
        await report(found, w1=FILES, w2=FILES)
        assert [why.detail for why in host_needs.unconfirmed(found.state, "shop")] == ["path /more"]


async def test_undeclared_data_is_named_and_backups_list_all_of_it():
    binds = DATA, replace(READ, target="/etc/app"), replace(DATA, target="/nfs")
    socket = replace(DATA, source="/run/docker.sock", target="/sock")
    mounts = *binds, socket, Mount(target="/state"), Mount(target="/cache")
    async with shop(*mounts, declared="/nfs:shared, /cache:disposable") as found:
        await report(found, w1=PRESENT)
        assert [(why.code, why.detail) for why in uncovered_data(found.state, "shop")] == [
            (Code.UNCOVERED_BIND, f"{DATA.source} at /files"),
            (Code.UNCOVERED_ANONYMOUS, "/state"),
        ]
        assert [left.target for left in excluded_mounts(found.state)] == [
            mount.target for mount in mounts
        ]


@pytest.mark.parametrize("text", ["/data", "data:shared", "/data:nfs"])
def test_an_invalid_declaration_is_refused(text):
    with pytest.raises(ValueError, match="use /PATH:shared or /PATH:disposable"):
        MOUNTS.type.parse(text)
