"""The order of a release's writes."""

import random

import pytest

from common.releases.footprint import Footprint, Port
from common.releases.next_writes import next_writes, planned_order
from common.releases.progress import Progress, ServiceChange, Stage
from common.services.depends_on import Condition, Dependency
from common.services.graph import CycleError

MARKS = {Stage.COMPLETE: "", Stage.WITH_OLD_ROUTES: "+", Stage.CONSTRAINTS: "@"}


def footprint(text):
    """From words: /route, :port, $volume, =alias, >dependency, ?auth service, @constraint, lease, job, zero."""
    if text is None:
        return Footprint()
    words = text.split()

    def marked(mark):
        return frozenset(word[1:] for word in words if word[0] == mark)

    return Footprint(
        exists=True,
        routes=marked("/"),
        auth_services=marked("?"),
        ports=frozenset(Port("tcp", int(port), is_ingress=True) for port in marked(":")),
        data=frozenset() if "zero" in words else marked("$"),
        aliases=marked("="),
        volumes=marked("$"),
        constraints=marked("@"),
        dependencies=tuple(
            Dependency(service=name, condition=Condition.STARTED) for name in sorted(marked(">"))
        ),
        has_replicas="zero" not in words,
        is_job="job" in words,
        has_lease="lease" in words,
        has_writable_mount=bool(marked("$")),
    )


def change(name, old, new, **more):
    wanted = footprint(new)
    more = {"can_keep_routes": wanted.has_replicas} | more
    return ServiceChange(name, footprint(old), wanted, **more)


def release(changes, *, fails=(), **mode):
    """The steps, if each service converges after its write. It checks that no served route is ever vacant."""
    changes, steps = {item.name: item for item in changes}, []
    active = {name for name, item in changes.items() if item.old.has_replicas}
    owners = {route: name for name in active for route in changes[name].old.routes}
    staying = owners.keys() & {route for item in changes.values() for route in item.new.routes}
    mode = {"is_leader": True} | mode
    while True:
        written = {name for name, item in changes.items() if item.is_written and item.new.exists}
        good = written - {*fails}
        progress = Progress(active=active, owners=owners, converged=good, serving=good, **mode)
        writes = next_writes(list(changes.values()), progress._replace(failed=written - good))
        if not writes.stages:
            assert writes.is_stuck or not writes.waiting
            return " | ".join(steps)
        steps.append(" ".join(name + MARKS[stage] for name, stage in writes.stages.items()))
        for name, stage in writes.stages.items():
            assert changes[name].stage not in (stage, Stage.COMPLETE)
            changes[name] = changes[name]._replace(stage=stage)
        owners = owners | writes.owners
        claimed = set()
        for item in changes.values():
            claimed |= item.new.routes if item.is_written else set()
            claimed |= set() if item.stage is Stage.COMPLETE else item.old.routes
        assert staying <= claimed, steps


MIGRATE = change("migrate", "job", "job")
RENAME = [change("web", "/a", None), change("www", None, "/a >migrate"), MIGRATE]
SWAP = [change("blue", "/a", "/b"), change("green", "/b", "/a", keeps_tasks=True)]
CASES = {
    "independent services keep their order": ([change(name, "", "") for name in "bac"], {}, "b a c"),
    "a renamed service is pruned last": (RENAME, {}, "migrate | www | web"),
    "it stays if its successor fails": (RENAME, {"fails": ["www"]}, "migrate | www"),
    "it stays if the migration fails": (RENAME, {"fails": ["migrate"]}, "migrate"),
    "a detached deploy waits only for the handover": (RENAME, {"is_detached": True}, "migrate www | web"),
    "a client prunes it just before its successor": (RENAME, {"is_leader": False}, "migrate | web www"),
    "a backend stays for the old tasks of others": ([change("api", "", None), change("web", "", "")], {}, "web | api"),
    "a writer is removed with its successor's write": (
        [change("web", "/a $v", None), change("www", None, "/a $v >migrate"), MIGRATE], {}, "migrate | web www"),
    "also in a detached deploy": (
        [change("web", "/a $v", None), change("www", None, "/a $v >migrate"), MIGRATE],
        {"is_detached": True, "fails": ["migrate"]}, "migrate"),
    "so is a service with a lease": (
        [change("old", "lease", None), change("new", None, "lease >migrate"), MIGRATE], {}, "migrate | old new"),
    "so is one whose port is needed": ([change("old", ":1", None), change("new", None, ":1")], {}, "old new"),
    "so is one whose name is needed": ([change("web", "", None), change("Web", None, "")], {}, "web Web"),
    "so is a writer whose alias is needed": ([change("a", "$v =db", None), change("b", "$w", "$w =db")], {}, "a b"),
    "a writer without a successor stays": ([change("db", "$v", None), change("web", "", "")], {}, "web | db"),
    "a new job is no successor": (
        [change("db", "$v", None), change("init", None, "job $w")], {"fails": ["init"]}, "init"),
    "a route needs the port of a proxy": ([change("proxy", ":80", None), change("web", "", "/a")], {}, "proxy web"),
    "a second writer is removed before the first is awaited": (
        [change("old", "$v", None), change("new", "$v", "$v")], {}, "old new"),
    "a job is pruned first": ([change("cron", "job", None), change("web", "", "")], {}, "cron web"),
    "the next owner is written early if a migration takes the volume": (
        [change("web", "/a $v", None), change("www", None, "/a >init"), change("init", None, "job $v")],
        {}, "web init www"),
    "a route is given up when its next owner serves": (
        [change("web", "/a /b", "/a"), change("api", None, "/b")], {}, "api | web"),
    "a dependency of the next owner keeps the route meanwhile": (
        [change("app", "/a", ""), change("proxy", None, "/a >app")], {}, "app+ | proxy | app"),
    "unless it cannot serve it": (
        [change("app", "/a", "", can_keep_routes=False), change("proxy", None, "/a >app")], {}, "app proxy"),
    "a swap begins with the service that keeps its tasks": (SWAP, {}, "green+ | blue | green"),
    "that one keeps both routes if the other fails": (SWAP, {"fails": ["blue"]}, "green+ | blue"),
    "and if it fails itself": (SWAP, {"fails": ["green"]}, "green+"),
    "the idle side of a swap starts first": (
        [change("blue", "/a", "/b zero"), change("green", "/b zero", "/a")], {}, "green | blue"),
    "the active side stops first if it writes": (
        [change("green", "/b $v zero", "/a $v"), change("blue", "/a $v", "/b $v zero")], {}, "blue green"),
    "but only after the migration of the other": (
        [change("green", "$v zero", "/a $v >migrate"), change("blue", "/a $v", "$v zero"), MIGRATE],
        {}, "migrate | blue green"),
    "a port is taken when its owner has converged": ([change("b", "", ":1"), change("a", ":1", "")], {}, "a | b"),
    "a rollback swaps ports": ([change("a", ":1", ":2"), change("b", ":2", ":1")], {"is_rollback": True}, "a b"),
    "a new auth service serves before it is asked": (
        [change("sso", "/s", None), change("web", "/a ?sso", "/a ?login"), change("login", None, "/s")],
        {}, "login | web | sso"),
    "constraints on a shared volume change together": (
        [change("db", "$v @x", "$v @y"), change("app", "$v @x", "$v @y >db")], {}, "db app@ | app"),
    "a check comes last": ([change("smoke", None, "job", is_check=True), change("a", "", "")], {}, "a | smoke"),
    "a failure does not stop independent services": (
        [change("a", "", ""), change("b", "", ""), change("c", "", ">b"), change("d", "", ">a")],
        {"fails": ["a"]}, "a b | c"),
}  # fmt: skip


@pytest.mark.parametrize(("changes", "mode", "expected"), CASES.values(), ids=CASES)
def test_the_steps_of_a_release(changes, mode, expected):
    assert release(changes, **mode) == expected


def test_swapped_ports_have_no_order_and_swapped_routes_need_the_leader():
    assert sorted(planned_order(SWAP, is_leader=True)) == ["blue", "green"]
    ports = [change("a", ":1", ":2"), change("b", ":2", ":1")]
    for changes, is_leader in ((SWAP, False), (ports, True)):
        with pytest.raises(CycleError):
            planned_order(changes, is_leader=is_leader)


def random_files(rng):
    names = rng.sample("abcdef", rng.randint(2, 5))
    found = {}
    for name in names:
        words = ["$v", "$w", "lease", "zero", "@x", *(f">{other}" for other in found)]
        found[name] = [word for word in (*words, f"?{names[0]}") if rng.random() < 0.2]
    for word in ("/a", "/b", "/c", ":1"):
        found[rng.choice(names)].append(word)
    return {name: " ".join(words) for name, words in found.items()}


@pytest.mark.parametrize("mode", [{}, {"is_detached": True}, {"is_rollback": True}])
def test_every_planned_release_ends_and_leaves_no_route_vacant(mode):
    for seed in range(1000):
        rng = random.Random(seed)
        old, new = random_files(rng), random_files(rng)
        more = ({}, {"can_keep_routes": False})
        changes = [
            change(name, old.get(name), new.get(name), **rng.choice(more)) for name in old | new
        ]
        try:
            assert sorted(planned_order(changes, is_leader=True)) == sorted(old | new), seed
        except CycleError:
            continue
        assert {*release(changes, **mode).split()} >= {*old, *new}, seed
        release(changes, fails=[rng.choice(list(new))], **mode)
