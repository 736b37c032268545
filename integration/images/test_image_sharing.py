"""Hosts give images to each other: of a registry from the first pull on, or what was loaded on only one of them."""

import os
import shutil
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

import pytest

from cli.swarmctl.credentials.config_file import ConfigFile
from cli.swarmctl.credentials.store import CredentialStore, server_of
from common.engine_client.client import ApiError
from common.images.reference import parse_reference
from common.images.registry_auth import AUTH_HEADER, encode_credentials
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for
from integration.support.image_layouts import Layout
from integration.support.links import inside, run
from integration.support.registries import Registry, User, running
from integration.support.walk import bytes_below
from tests.support.archives import digest, directory, docker_archive, entry, file, symlink, tar

MANAGERS, WORKERS = ("m1", "m2"), ("w1", "w2", "w3")
HOSTS = (*MANAGERS, *WORKERS)
HEARTBEAT_EACH_SECOND = {"Dispatcher": {"HeartbeatPeriod": 10**9}}
LAYER_BYTES = 1_000_000
DISK_BYTES = 600_000_000
SHARE_PORT = 7946
CONFIG = {
    "Cmd": ["sleep", "100000"],
    "Env": ["PATH=/bin"],
    "StopSignal": "SIGKILL",
    "Healthcheck": {
        "Test": ["CMD", "sha256sum", "-s", "-c", "/sums"],
        "Interval": 3600 * 10**9,
        "StartPeriod": 60 * 10**9,
        "StartInterval": 10**8,
    },
}
"""Its tasks run once they have found all files to be what they were when the image was made."""


def layers(size: int = LAYER_BYTES, *, shares_base: bool = True) -> list[bytes]:
    """Of a new image: programs, random bytes, and their sums."""
    programs = [symlink(f"bin/{name}", "busybox") for name in ("sh", "sha256sum", "sleep", "touch")]
    busybox = entry("bin/busybox", data=Path("/bin/busybox").read_bytes())
    data = {name: os.urandom(size) for name in ("one", "two")}
    sums = "".join(f"{digest(one).partition(':')[2]}  /{name}\n" for name, one in data.items())
    salt = [] if shares_base else [file("salt", os.urandom(16))]
    return [
        tar(directory("bin"), busybox, *programs, *salt),
        *(tar(file(name, one)) for name, one in data.items()),
        tar(file("sums", sums.encode())),
    ]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-i{os.getpid()}", HOSTS, disk_bytes=DISK_BYTES) as made:
        made.start()
        made.form(MANAGERS, WORKERS, HEARTBEAT_EACH_SECOND)
        yield made


@pytest.fixture(autouse=True)
def all_hosts_are_ready(cluster: Cluster, manager: Host) -> None:
    """Brings back lost and removed hosts before a test, so that the last test spends no time on it."""
    for name in {*HOSTS} - {*cluster.running}:
        cluster.start(name)
    for name in {*HOSTS} - {one["Description"]["Hostname"] for one in manager.engine.get("/nodes")}:
        cluster[name].ctl("swarm", "leave", "--force")
        cluster.join(name, manager.engine.get("/swarm")["JoinTokens"]["Worker"], manager)
    wait_for("all hosts to be ready", lambda: cluster.ready(manager) == {*HOSTS})


@pytest.fixture(scope="module")
def manager(cluster: Cluster) -> Host:
    return cluster["m1"]


Load = Callable[[str, str], str]


@pytest.fixture(scope="module")
def load(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Load:
    """Loads a new image with a name on one host; gives its id."""
    archive = tmp_path_factory.mktemp("archives") / "image.tar"

    def load(name: str, image: str) -> str:
        archive.write_bytes(docker_archive(layers(), tags=[image], config=CONFIG))
        cluster[name].docker("load", "--quiet", "--input", str(archive))
        return id_of(cluster[name], image)

    return load


def id_of(host: Host, image: str) -> str:
    """The digest of its config, which is a blob as its layers are."""
    return str(host.engine.get(f"/images/{image}/json")["Id"])


def create(manager: Host, name: str, image: str, *words: str) -> None:
    """A service on all hosts, by the docker CLI, which warns of nothing."""
    options = ("--quiet", "--detach", "--with-registry-auth", "--name", name, "--mode", "global")
    created = manager.docker("service", "create", *options, *words, image)
    assert created.stderr == "", f"{created.stderr}{answer_of_registry(manager, image)}"


def answer_of_registry(manager: Host, image: str) -> str:
    """What swarmd answers when it is asked for an image's digest: the docker CLI does not repeat it."""
    store = CredentialStore(ConfigFile(manager.logins / "config.json"))
    credentials = store.get(server_of(parse_reference(image).domain))
    engine = manager.engine.with_headers(**{AUTH_HEADER: encode_credentials(credentials)})
    try:
        return f"asked again: {engine.get(f'/distribution/{image}/json')}"
    except ApiError as error:
        return f"asked again: {error.status} {error}"


def images_run(cluster: Cluster, service: str) -> dict[str, str]:
    """The id of the image that each host runs for a service."""
    return {
        name: one["ImageID"]
        for name, host in cluster.running.items()
        for one in host.engine.get("/containers/json")
        if one["Labels"]["com.docker.swarm.service.name"] == service
    }


def wait_everywhere(
    cluster: Cluster, service: str, image_id: str, hosts: Collection[str] = HOSTS
) -> None:
    """Waits until these hosts, and no others, run a service with this image."""
    expected = dict.fromkeys(hosts, image_id)
    wait_for(f"{service} with its image", lambda: images_run(cluster, service) == expected)
    wait_for(
        f"all files of {service}", lambda: len(cluster["m1"].running(service)) == len(expected)
    )


@pytest.fixture(scope="module", autouse=True)
def own(manager: Host, load: Load) -> str:
    """Id of the image "own", loaded on w3, where the only task of the service "own" runs."""
    image_id = load("w3", "own:1")
    create(manager, "own", "own:1", "--constraint", "node.hostname==w3")
    return image_id


# ------------------------------------------------------------------------------- a registry


@pytest.fixture(scope="module")
def registry(cluster: Cluster, manager: Host) -> Iterator[Registry]:
    """Where all hosts reach it, for one user, who has logged in on the first manager."""
    place, switch, user = cluster.directory / "registry", cluster.switch, User()
    made = Registry(place, switch.address, enter=inside(switch.namespace), user=user)
    with running(made) as started:
        for host in cluster.hosts.values():
            started.introduce(host)
        log_in(started, manager)
        yield started


def log_in(registry: Registry, host: Host) -> None:
    """As its user, who is known to this host's docker CLI from then on."""
    login = ("login", "--username", registry.user.name, "--password-stdin", registry.host)
    host.docker(*login, text=registry.user.password)


@contextmanager
def limited(cluster: Cluster, rate: str) -> Iterator[None]:
    """The registry sends no faster than this, to all hosts together."""
    queue = (*inside(cluster.switch.namespace), "tc", "qdisc")
    run(
        *queue, "add", "dev", "br0", "root", "tbf", "rate", rate, "burst", "64k", "latency", "300ms"
    )
    try:
        yield
    finally:
        run(*queue, "del", "dev", "br0", "root")


def push(registry: Registry, place: Path, name: str, content: list[bytes]) -> str:
    """A new image; gives its id."""
    layout = Layout(place / "layout")
    registry.push(layout.name(layout.image(content, config=CONFIG), "new"), name)
    return str(registry.manifest(name)["config"]["digest"])


def test_a_registry_sends_each_layer_once(
    cluster: Cluster, manager: Host, registry: Registry, tmp_path: Path
) -> None:
    image_id = push(registry, tmp_path, "team/app:1", layers(shares_base=False))
    with limited(cluster, "40mbit"):
        create(manager, "pulled", registry.name("team/app:1"))
        wait_everywhere(cluster, "pulled", image_id)
    sent = Counter(one.path.rpartition("/")[2] for one in registry.requests() if one.is_blob)
    expected = [layer["digest"] for layer in registry.manifest("team/app:1")["layers"]]
    assert {layer: sent[layer] for layer in expected} == dict.fromkeys(expected, 1)
    manager.docker("service", "rm", "pulled")


# ------------------------------------------------------------------------------- no registry


def an_image_that_is_loaded_on_a_worker_runs_everywhere(
    cluster: Cluster, manager: Host, load: Load
) -> None:
    image_id = load("w1", "app")
    create(manager, "app", "app")
    wait_everywhere(cluster, "app", image_id)


def another_image_with_the_same_tag_replaces_it(
    cluster: Cluster, manager: Host, load: Load
) -> None:
    image_id = load("w1", "app")
    options = ("--quiet", "--detach", "--update-parallelism", "0", "--image", "app")
    assert manager.docker("service", "update", *options, "app").stderr == ""
    wait_everywhere(cluster, "app", image_id)


def test_what_was_built_or_committed_on_a_worker_runs_everywhere(
    cluster: Cluster, load: Load, tmp_path: Path
) -> None:
    """Created by swarmctl, on the manager that does not lead."""
    worker, leader = cluster["w2"], cluster.leader()
    (follower,) = (cluster[name] for name in MANAGERS if name != leader)
    load("w2", "base:1")
    (tmp_path / "Dockerfile").write_text("FROM base:1\nRUN touch /built\n")
    worker.ctl("build", "--quiet", "--tag", "built:1", str(tmp_path))
    worker.docker("run", "--name", "changed", "base:1", "touch", "/committed")
    worker.docker("commit", "--change", 'CMD ["sleep", "100000"]', "changed", "committed:1")
    for name in ("built", "committed"):
        words = ("--detach", "--name", name, "--mode", "global")
        follower.ctl("service", "create", *words, f"{name}:1")
    for name in ("built", "committed"):
        wait_everywhere(cluster, name, id_of(worker, f"{name}:1"))
    follower.docker("service", "rm", "built", "committed")


def test_a_tag_means_its_newest_image_through_every_manager_and_a_prune_leaves_its_revisions(
    cluster: Cluster, load: Load
) -> None:
    m1, m2 = cluster["m1"], cluster["m2"]
    first = load("m1", "release")
    m2.docker(
        "service", "create", "-d", "--no-resolve-image", "--replicas=0", "--name=ci", "release"
    )
    newest = load("m2", "release")
    load("w1", "release")
    m1.docker("service", "update", "-d", "--no-resolve-image", "--image=release", "ci")
    for host in (m1, m2):
        host.docker("image", "prune", "--all", "--force")
    assert id_of(m1, first) == first
    m1.docker("service", "scale", "-d", "ci=1")
    wait_for("the newest image", lambda: {*images_run(cluster, "ci").values()} == {newest})
    m1.docker("service", "rm", "ci")


# --------------------------------------------------------------------------------- by name


def test_managers_run_create_pull_and_build_on_what_only_a_worker_has(
    cluster: Cluster, load: Load, tmp_path: Path
) -> None:
    one, two = load("w1", "one:1"), load("w1", "two:1")
    m1, m2 = cluster["m1"], cluster["m2"]
    (tmp_path / "Dockerfile").write_text("FROM two:1\nRUN sha256sum -s -c /sums\n")

    m1.docker("run", "--rm", "one:1", "sha256sum", "-s", "-c", "/sums")
    m2.docker("create", "one:1")
    told = m2.docker("pull", "two:1").stdout
    m1.ctl("build", "--quiet", str(tmp_path))

    assert "Pull complete" in told
    assert "Status: Downloaded newer image for two:1" in told
    assert (id_of(m2, "one:1"), id_of(m2, "two:1")) == (one, two)


def test_workers_do_not_and_say_what_to_do(cluster: Cluster) -> None:
    refused = cluster["w2"].docker("run", "own:1", check=False)
    assert refused.returncode == 125
    assert (
        "(other nodes have it: run this command on a manager, or create a service)"
        in refused.stderr
    )


def test_hosts_give_an_image_of_a_registry_to_those_whom_it_lets_have_it(
    cluster: Cluster, manager: Host, registry: Registry, tmp_path: Path
) -> None:
    image_id = push(registry, tmp_path, "team/private:1", layers())
    image, other = registry.name("team/private:1"), cluster["m2"]
    manager.docker("pull", image)
    blobs = [one for one in registry.requests() if one.is_blob]

    refused = other.docker("pull", image, check=False)
    log_in(registry, other)
    other.docker("pull", image)

    assert "pull access denied" in refused.stderr
    assert id_of(other, image) == image_id
    assert [one for one in registry.requests() if one.is_blob] == blobs


# --------------------------------------------------------------------------- who may have what


@dataclass(frozen=True)
class Curl:
    """Asks hosts for blobs, from w2 and with its certificate."""

    cluster: Cluster
    certificates: Path

    def __call__(self, name: str, blob: str, *, has_certificate: bool = True) -> int:
        """The status of a host's answer."""
        giver, place = self.cluster[name], self.certificates
        node_id = giver.engine.get("/info")["Swarm"]["NodeID"]
        own = ("--cert", f"{place}/swarm-node.crt", "--key", f"{place}/swarm-node.key")
        done = self.cluster["w2"].inside(
            "curl", "-sS", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}", "--range", "0-0",
            "--resolve", f"{node_id}:{SHARE_PORT}:{giver.address}",
            "--cacert", f"{place}/swarm-root-ca.crt", *(own if has_certificate else ()),
            f"https://{node_id}:{SHARE_PORT}/blobs?digest={blob}",
        )  # fmt: skip
        return int(done.stdout)


@pytest.fixture
def curl(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Curl:
    certificates = tmp_path_factory.mktemp("w2") / "certificates"
    shutil.copytree(cluster["w2"].data_root / "swarm/certificates", certificates)
    return Curl(cluster, certificates)


def a_host_gets_only_images_of_its_own_tasks(cluster: Cluster, curl: Curl, own: str) -> None:
    app = id_of(cluster["w1"], "app")
    assert curl("w1", app) == HTTPStatus.PARTIAL_CONTENT
    assert curl("w3", own) == HTTPStatus.FORBIDDEN
    assert curl("w1", app, has_certificate=False) == HTTPStatus.UNAUTHORIZED


def test_a_loaded_image_is_shared_with_the_hosts_of_its_tasks(
    cluster: Cluster, manager: Host, load: Load, curl: Curl, own: str
) -> None:
    an_image_that_is_loaded_on_a_worker_runs_everywhere(cluster, manager, load)
    another_image_with_the_same_tag_replaces_it(cluster, manager, load)
    a_host_gets_only_images_of_its_own_tasks(cluster, curl, own)


# ------------------------------------------------------------------------------------ faults


def warnings(host: Host) -> str:
    """What ``docker info`` warns of."""
    return "\n".join(host.engine.get("/info")["Warnings"] or [])


@contextmanager
def closed(cluster: Cluster, **actions: str) -> Iterator[None]:
    """The firewalls of these hosts let no other one in where they give images."""
    for name, action in actions.items():
        chain = f"type filter hook input priority 0; tcp dport {SHARE_PORT} {action};"
        cluster[name].inside("nft", f"table inet closed {{ chain input {{ {chain} }}; }}")
        cluster[name].inside("ss", "--kill", "sport", "=", f":{SHARE_PORT}")
    try:
        yield
    finally:
        for name in actions:
            cluster[name].inside("nft", "delete table inet closed")


def test_images_go_through_the_managers_where_hosts_are_closed_to_each_other(
    cluster: Cluster, manager: Host, load: Load
) -> None:
    with closed(cluster, w1="drop", w2="reject", w3="drop", m1="reject", m2="drop"):
        image_id = load("w1", "passed:1")
        create(manager, "passed", "passed:1")
        wait_everywhere(cluster, "passed", image_id)
    assert f":{SHARE_PORT}. Open this port in the firewall" in warnings(cluster["m1"])
    manager.docker("service", "rm", "passed")


def test_a_host_without_room_says_so_and_the_others_run(
    cluster: Cluster, manager: Host, load: Load
) -> None:
    image_id = load("w1", "room:1")
    cluster.fill_disk("w2")
    create(manager, "room", "room:1", "--restart-delay", "100ms")

    def errors() -> str:
        return " ".join(task["Status"].get("Err", "") for task in manager.tasks("room")).strip()

    wait_everywhere(cluster, "room", image_id, {*HOSTS} - {"w2"})
    assert "no space left on device" in wait_for("an error", errors)
    cluster.free_disk("w2")
    wait_everywhere(cluster, "room", image_id)
    manager.docker("service", "rm", "room")


def the_image_of_a_lost_host_is_not_lost(cluster: Cluster, manager: Host, own: str) -> None:
    def copies() -> list[str]:
        return [
            name
            for name in MANAGERS
            if own in {image["Id"] for image in cluster[name].engine.get("/images/json")}
        ]

    wait_for("a second copy", copies)
    cluster.power_cut("w3")
    move = ("--constraint-rm", "node.hostname==w3", "--constraint-add", "node.hostname==w1")
    manager.docker("service", "update", "--quiet", "--detach", *move, "own")
    wait_for("it to run elsewhere", lambda: images_run(cluster, "own") == {"w1": own})


def downloaded(host: Host) -> int:
    """Bytes of layers that are on their way to a host."""
    return bytes_below(host.data_root / "images/partial")


def hosts_go_on_when_the_one_that_fetches_is_lost(
    cluster: Cluster, manager: Host, registry: Registry, tmp_path: Path
) -> None:
    """It loses its power, and another one its cable, both in the middle."""
    image_id = push(registry, tmp_path, "team/big:1", layers(3 * LAYER_BYTES))
    image = registry.name("team/big:1")
    others = [cluster[name] for name in ("m1", "m2", "w2")]
    later = "node.labels.may==begin"  # the CLI asks the registry for the digest before it is slow
    for name in ("first", "all"):  # with a pull policy, no node fetches the image ahead of a task
        create(manager, name, image, "--constraint", later, "--label", "swarmd.pull=missing")
    begin = ("service", "update", "--quiet", "--detach", "--constraint-rm", later)
    with limited(cluster, "4mbit"):
        manager.docker(*begin, "--constraint-add", "node.hostname==w1", "first")
        wait_for("w1 to fetch", lambda: downloaded(cluster["w1"]))
        manager.docker(*begin, "all")
        wait_for("the others to read", lambda: all(map(downloaded, others)))
        cluster.power_cut("w1")
        cluster.cut("w2")
    wait_everywhere(cluster, "all", image_id, MANAGERS)
    cluster.heal()
    wait_everywhere(cluster, "all", image_id, {*MANAGERS, "w2"})


def a_removed_host_gets_nothing(cluster: Cluster, manager: Host, curl: Curl) -> None:
    blob = images_run(cluster, "all")["w2"]
    assert curl("m1", blob) == HTTPStatus.PARTIAL_CONTENT
    manager.docker("node", "rm", "--force", "w2")
    wait_for("it to be refused", lambda: curl("m1", blob) == HTTPStatus.FORBIDDEN)


def test_the_workers_are_lost_one_by_one(
    cluster: Cluster, registry: Registry, curl: Curl, own: str, tmp_path: Path
) -> None:
    manager = cluster["m1"]
    the_image_of_a_lost_host_is_not_lost(cluster, manager, own)
    hosts_go_on_when_the_one_that_fetches_is_lost(cluster, manager, registry, tmp_path)
    a_removed_host_gets_nothing(cluster, manager, curl)
    manager.docker("service", "rm", "first", "all")
