"""Compose files that hypothesis invents: any keys of a service together, in their short and long forms."""

from typing import Any

import yaml
from hypothesis import strategies as st

NAMES = st.sampled_from(["data", "front", "back", "n-1", "a_b"])
WORDS = st.text(alphabet="ab1 -_./:=$'\"#\\é", min_size=1, max_size=8)
"""With what YAML, shells and variables take for something else."""
PATHS = st.sampled_from(["/a", "/a/b", "/srv/./x", "/tmp/"])
PORTS = st.integers(1, 65_535)
NUMBERS = st.integers(0, 2**31)
DURATIONS = st.sampled_from(["0s", "5s", "1m30s", "1.5h", "200ms", "1h0m5s"])
SIZES = st.sampled_from(["64m", "1G", "1.5gb", "512k", "1000b", "70000000"])
PAIRS = st.dictionaries(NAMES, WORDS, max_size=3)
ENVIRONMENT = PAIRS | st.lists(st.builds("{}={}".format, NAMES, WORDS), max_size=3, unique_by=len)


def lists(one: st.SearchStrategy[Any]) -> st.SearchStrategy[list[Any]]:
    return st.lists(one, min_size=1, max_size=3, unique_by=str)


def mappings(**fields: st.SearchStrategy[Any]) -> st.SearchStrategy[dict[str, Any]]:
    """Some of these keys."""
    return st.fixed_dictionaries({}, optional=fields)


SHORT_PORTS = st.builds(
    "{}{}:{}{}".format,
    st.sampled_from(["", "127.0.0.1:", "[::1]:"]),
    PORTS,
    PORTS,
    st.sampled_from(["", "/udp", "/tcp"]),
)
LONG_PORTS = st.fixed_dictionaries(
    {"target": PORTS},
    optional={
        "published": PORTS.map(str),
        "protocol": st.sampled_from(["tcp", "udp"]),
        "mode": st.sampled_from(["host", "ingress"]),
        "host_ip": st.just("127.0.0.1"),
    },
)
VOLUMES = st.builds(
    "{}:{}{}".format,
    st.sampled_from(["data", "./here", "../there", "/abs", "~/home"]),
    PATHS,
    st.sampled_from(["", ":ro", ":rw"]),
) | st.fixed_dictionaries(
    {"type": st.just("bind"), "source": st.sampled_from(["./a", "/b"]), "target": PATHS},
    optional={"read_only": st.booleans()},
)
HEALTHCHECK = mappings(
    test=WORDS | lists(WORDS).map(lambda words: ["CMD", *words]),
    interval=DURATIONS,
    timeout=DURATIONS,
    start_period=DURATIONS,
    retries=st.integers(0, 9),
)
DEPLOY = mappings(
    mode=st.sampled_from(["replicated", "global"]),
    labels=PAIRS,
    update_config=mappings(parallelism=st.integers(0, 5), delay=DURATIONS, monitor=DURATIONS),
    resources=mappings(
        limits=mappings(memory=SIZES, pids=st.integers(1, 99)), reservations=mappings(memory=SIZES)
    ),
    restart_policy=mappings(condition=st.sampled_from(["none", "any"]), max_attempts=NUMBERS),
    placement=mappings(constraints=lists(WORDS), max_replicas_per_node=st.integers(1, 9)),
)
SERVICE = mappings(
    cap_add=lists(st.sampled_from(["ALL", "NET_ADMIN"])),
    command=lists(WORDS),
    container_name=NAMES,
    cpu_shares=NUMBERS,
    deploy=DEPLOY,
    dns=lists(st.sampled_from(["10.0.0.1", "1.1.1.1"])),
    domainname=NAMES,
    entrypoint=lists(WORDS),
    environment=ENVIRONMENT,
    expose=lists(PORTS.map(str)),
    extra_hosts=lists(st.builds("{}:10.0.0.1".format, NAMES)),
    healthcheck=HEALTHCHECK,
    hostname=NAMES,
    init=st.booleans(),
    labels=ENVIRONMENT,
    logging=mappings(driver=NAMES, options=PAIRS),
    networks=lists(st.sampled_from(["front", "back"])),
    ports=lists(SHORT_PORTS | LONG_PORTS),
    privileged=st.booleans(),
    profiles=lists(NAMES),
    restart=st.sampled_from(["no", "always", "on-failure:3"]),
    shm_size=SIZES,
    stop_grace_period=DURATIONS,
    stop_signal=st.just("SIGINT"),
    sysctls=st.fixed_dictionaries({"net.core.somaxconn": NUMBERS}),
    tty=st.booleans(),
    ulimits=mappings(
        nofile=NUMBERS, nproc=st.fixed_dictionaries({"soft": NUMBERS, "hard": NUMBERS})
    ),
    user=NAMES,
    volumes=lists(VOLUMES),
    working_dir=PATHS,
)
HEAD = {"networks": {"front": {}, "back": {"internal": True}}, "volumes": {"data": {}}}


def _text(service: dict[str, Any], flow: bool | None) -> str:  # noqa: FBT001 - of yaml
    whole = {"services": {"web": {"image": "web:1", **service}}, **HEAD}
    return yaml.safe_dump(whole, default_flow_style=flow, allow_unicode=True, sort_keys=False)


FILES = st.lists(
    st.builds(_text, SERVICE, st.sampled_from([None, True, False])), min_size=1, max_size=2
)
"""The texts of one file, or of two of which the second is laid over the first."""
