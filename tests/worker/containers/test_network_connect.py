"""Networks that containers join and leave after they were made."""

import json
from dataclasses import replace

import pytest

from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
)
from tests.support.machine import Machine, plain
from worker.containers.assembly import ETC_BYTES_MAX
from worker.containers.engine import LocalEngine
from worker.containers.network_connect import with_join, without_join, without_link
from worker.containers.record import ContainerConfig, PortBinding
from worker.containers.resources import joins_of
from worker.network.attachment import Join
from worker.network.builtin import BRIDGE_ID, builtin_id

APP = Join(network_id="app-id", network_name="app")
BACK = Join(network_id="back-id", network_name="back", aliases=("db",))


def on(*joins: Join, network: str = "") -> ContainerConfig:
    name = network or (joins[0].network_name if joins else "bridge")
    return replace(plain(), joins=joins, network=name)


@pytest.mark.parametrize(
    ("config", "join", "expected"),
    [
        (on(), APP, ("bridge", "app")),
        (on(APP), BACK, ("app", "back")),
        (on(APP, BACK), APP, ("back", "app")),
    ],
)
def test_one_more_network(config: ContainerConfig, join: Join, expected: tuple[str, ...]) -> None:
    changed = with_join(config, join, runs=False)
    assert tuple(one.network_name for one in joins_of(changed)) == expected
    assert changed.network == expected[0]


NOWHERE = replace(plain(), network="")


@pytest.mark.parametrize(
    ("config", "network", "expected"),
    [
        (on(APP, BACK), "back", on(APP)),
        (on(APP, BACK), "back-id", on(APP)),
        (on(APP), "app", NOWHERE),
        (on(), "bridge", NOWHERE),
        (on(network="none"), "none", NOWHERE),
        (on(network="none"), builtin_id("none"), NOWHERE),
    ],
)
def test_one_network_less(config: ContainerConfig, network: str, expected: ContainerConfig) -> None:
    assert without_join(config, network) == expected


@pytest.mark.parametrize("config", [on(APP), on(), on(network="none"), NOWHERE])
def test_what_it_is_not_on_cannot_be_left(config: ContainerConfig) -> None:
    with pytest.raises(ForbiddenError, match="is not connected to network back"):
        without_join(config, "back")


def test_one_that_has_left_all_may_join_any() -> None:
    assert joins_of(NOWHERE) == ()
    assert with_join(NOWHERE, APP, runs=True) == on(APP)


@pytest.mark.parametrize("present", [APP, Join(network_id="app", network_name="app")])
def test_one_that_runs_is_on_a_network_once(present: Join) -> None:
    """Also on one of the cluster's that the node knew by its name alone when the container was made."""
    with pytest.raises(ForbiddenError, match="already exists in network app"):
        with_join(on(present), APP, runs=True)


async def test_one_that_runs_joins_and_leaves_at_once(
    machine: Machine, engine: LocalEngine
) -> None:
    one = (await engine.start((await engine.create(plain())).id)).id

    joined = await engine.connect(one, BACK)
    assert [place.network for place in joined.attachments] == ["bridge", "back"]
    left = await engine.disconnect(one, "bridge")

    assert [place.network for place in left.attachments] == ["back"]
    assert left.attachment == left.attachments[0]
    assert left.config.network == "back"


@pytest.mark.parametrize("first", ["bridge", "none"])
@pytest.mark.parametrize("runs", [True, False])
async def test_the_last_network_is_left_for_another(
    machine: Machine, engine: LocalEngine, first: str, *, runs: bool
) -> None:
    one = (await engine.create(replace(plain(), network=first))).id
    if runs:
        await engine.start(one)
    assert (await engine.disconnect(one, first)).attachments == ()
    await engine.connect(one, BACK)
    if not runs:
        await engine.start(one)
    assert [place.network for place in engine.find(one).attachments] == ["back"]


async def test_one_that_has_left_all_starts_without_any(engine: LocalEngine) -> None:
    one = (await engine.create(plain())).id
    await engine.disconnect(one, "bridge")
    assert (await engine.start(one)).attachments == ()


async def test_ports_are_published_where_it_is(machine: Machine, engine: LocalEngine) -> None:
    def published() -> list[str]:
        return [port.backends[0].address for port in machine.ports.table]

    web = PortBinding(port=80, host_port=8080)
    one = (await engine.start((await engine.create(plain(port_bindings=(web,)))).id)).id
    await engine.disconnect(one, "bridge")
    assert (published(), engine.find(one).ports) == ([], ())
    await engine.connect(one, replace(BACK, address="10.7.0.7"))
    assert (published(), engine.find(one).ports) == (["10.7.0.7"], (web,))


async def test_it_stays_where_it_was_when_a_port_is_taken_meanwhile(
    machine: Machine, engine: LocalEngine
) -> None:
    ports = {"port_bindings": (PortBinding(port=80, host_port=8080),)}
    one = (await engine.start((await engine.create(plain("one", **ports))).id)).id
    await engine.disconnect(one, "bridge")
    await engine.start((await engine.create(plain("other", **ports))).id)
    with pytest.raises(ConflictError, match="port is already allocated to container other"):
        await engine.connect(one, BACK)
    found = engine.find(one)
    assert (found.config.network, found.attachments, found.ports) == ("", (), ())


@pytest.mark.parametrize("note", [None, "nameserver 192.0.2.1\n"], ids=["as made", "written to"])
async def test_its_resolv_conf_follows_unless_somebody_wrote_there(
    machine: Machine, engine: LocalEngine, note: str | None
) -> None:
    one = (await engine.start((await engine.create(plain())).id)).id
    file = machine.root / "exec/etc" / one / "resolv.conf"
    made, inode = file.read_text(), file.stat().st_ino
    if note is not None:
        file.write_text(note)
    await engine.connect(one, BACK)
    assert file.read_text() == (note or "nameserver 127.0.0.11\noptions ndots:0\n")
    await engine.disconnect(one, "back")
    assert file.read_text() == (note or made)
    assert file.stat().st_ino == inode


@pytest.mark.parametrize("added", ["", "192.0.2.1 mine"], ids=["unedited", "edited"])
async def test_its_hosts_file_has_its_current_addresses(
    machine: Machine, engine: LocalEngine, added: str
) -> None:
    one = (await engine.start((await engine.create(plain())).id)).id
    file = machine.root / "exec/etc" / one / "hosts"
    *fixed, first = file.read_text().splitlines()
    inode, edits, second = file.stat().st_ino, added.splitlines(), f"10.7.0.7\t{one[:12]}"
    file.write_text(file.read_text() + added)

    await engine.connect(one, replace(BACK, address="10.7.0.7"))
    assert file.read_text().splitlines() == [*fixed, first, *edits, second]
    await engine.disconnect(one, "bridge")
    assert file.read_text().splitlines() == [*fixed, *edits, second]
    assert file.stat().st_ino == inode


async def test_an_oversized_hosts_file_is_left_alone(machine: Machine, engine: LocalEngine) -> None:
    one = (await engine.start((await engine.create(plain())).id)).id
    file, text = machine.root / "exec/etc" / one / "hosts", "#" * (ETC_BYTES_MAX + 9)
    file.write_text(text)
    await engine.connect(one, BACK)
    assert file.read_text() == text


async def test_one_that_runs_is_found_under_its_new_name(engine: LocalEngine) -> None:
    one = (await engine.start((await engine.create(on(BACK))).id)).id
    await engine.rename(one, "other")
    found = engine.get(one)
    assert found is not None
    assert [place.names for place in found.attachments] == [("other",)]


async def test_others_find_it_by_a_hostname_of_its_own(engine: LocalEngine) -> None:
    named = replace(on(APP, BACK), spec=replace(plain().spec, hostname="kafka"))
    started = await engine.start((await engine.create(named)).id)
    assert [place.aliases for place in started.attachments] == [("kafka",), ("db", "kafka")]
    assert started.config.joins == (APP, BACK)

    moved = await engine.disconnect(started.id, "app")
    assert [place.aliases for place in moved.attachments] == [("db", "kafka")]

    hosts = replace(plain().host, uts_mode="host")
    other = await engine.create(replace(on(APP), name="other", host=hosts))
    assert [place.aliases for place in (await engine.start(other.id)).attachments] == [()]


async def test_one_that_does_not_run_joins_at_its_next_start(engine: LocalEngine) -> None:
    one = (await engine.create(plain())).id
    assert (await engine.connect(one, BACK)).attachments == ()
    started = await engine.start(one)
    assert [place.network for place in started.attachments] == ["bridge", "back"]


@pytest.mark.parametrize(
    ("config", "error"),
    [
        (replace(plain(), network="host"), InvalidInputError),
        (replace(plain(), network="none"), InvalidInputError),
        (replace(plain(), task_id="t"), ForbiddenError),
    ],
)
async def test_whose_networks_stay_as_they_are(
    engine: LocalEngine, config: ContainerConfig, error: type[SwarmdError]
) -> None:
    one = (await engine.create(config)).id
    with pytest.raises(error):
        await engine.connect(one, BACK)


def linked(shown: list[str], links: dict[str, str]) -> ContainerConfig:
    bridge = Join(network_id=BRIDGE_ID, network_name="bridge", links=links)
    config = on(bridge)
    return replace(
        config, host=replace(config.host, extra={"Links": json.dumps(shown)} if shown else {})
    )


LINKED = linked(["/db:/web/data", "cache:c"], {"data": "1", "db": "1", "c": "2", "cache": "2"})
TWICE = linked(["db:data", "db:more"], {"data": "1", "more": "1", "db": "1"})


@pytest.mark.parametrize(
    ("config", "alias", "expected"),
    [
        (LINKED, "data", linked(["cache:c"], {"c": "2", "cache": "2"})),
        (LINKED, "c", linked(["/db:/web/data"], {"data": "1", "db": "1"})),
        (TWICE, "data", linked(["db:more"], {"more": "1", "db": "1"})),
        (linked([], {"x": "1"}), "x", linked([], {})),
    ],
)
def test_one_link_less(config: ContainerConfig, alias: str, expected: ContainerConfig) -> None:
    assert without_link(config, alias) == expected


def test_a_link_that_it_does_not_have() -> None:
    for config in (LINKED, on(), on(APP)):
        with pytest.raises(NotFoundError, match="no such link: "):
            without_link(config, "other")
