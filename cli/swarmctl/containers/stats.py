"""swarmctl stats: resource usage of containers, computed from two samples of the API."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any, NamedTuple

from cli.swarmctl.all_nodes import NODE_COLUMN, ask_nodes, at_once
from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.container_lookup import on_container
from cli.swarmctl.flags.declaration import NODE, argument, command, option, switch
from cli.swarmctl.flags.list_flags import ALL_NODES, FORMAT, NO_TRUNC
from cli.swarmctl.output import formatting
from cli.swarmctl.output.live import LiveLines, room
from cli.swarmctl.output.table import Row, exit_on_failure, list_lines, show_list
from common.system.stopwatch import Stopwatch

EVERY_SECONDS = 1.0
_COLUMNS = {
    "ID": "CONTAINER ID",
    "Name": "NAME",
    "CPUPerc": "CPU %",
    "MemUsage": "MEM USAGE / LIMIT",
    "MemPerc": "MEM %",
    "NetIO": "NET I/O",
    "BlockIO": "BLOCK I/O",
    "PIDs": "PIDS",
}
Sample = Mapping[str, Any]
UNKNOWN = "--"


class _Watched(NamedTuple):
    name: str
    client: Client
    id: str
    node: str = ""


@command(
    argument("names", "[CONTAINER|TASK...]"),
    switch("-a --all", "Show all containers (default shows just running)", to="all_"),
    switch("--no-stream", "Disable streaming stats and only pull the first result"),
    option("--sort", "Sort by usage, highest first", choices=("cpu", "memory")),
    ALL_NODES._replace(overridden_by="names"),
    FORMAT,
    NO_TRUNC,
    NODE,
)
def stats(names: tuple[str, ...], format_: str | None, sort: str | None, **more: bool) -> None:
    """Display a live stream of container(s) resource usage statistics."""
    stopwatch = Stopwatch()
    named = [on_container(name, lambda client, at: _found(name, client, at)) for name in names]  # noqa: B023 - called at once

    failed: Sequence[tuple[str, ApiError]] = ()

    def look() -> dict[_Watched, Sample | None]:
        nonlocal failed
        watched = named
        if not names:
            watched, failed = _present(all_=more["all_"], all_nodes=more["all_nodes"])
        return dict(zip(watched, at_once(_sample, watched), strict=True))

    before = look()
    with closing(LiveLines()) as live:
        while True:
            stopwatch.sleep(EVERY_SECONDS)
            samples = look()
            if sort:
                samples = _sorted(samples, before, sort)
            columns = {**(NODE_COLUMN if more["all_nodes"] else {}), **_COLUMNS}
            whole = more["no_trunc"]
            rows = [
                {"Node": item.node, **row(item.name, sample, before.get(item), whole=whole)}
                for item, sample in samples.items()
            ]
            if live.is_live and not more["no_stream"]:
                draw_table(live, rows, columns, format_, whole=whole)
            else:
                show_list(rows, columns, format_=format_, whole=whole)
            if more["no_stream"]:
                exit_on_failure(failed, named=True)
                return
            before = samples


def draw_table(
    live: LiveLines,
    rows: Sequence[Row],
    columns: Mapping[str, str],
    format_: str | None,
    *,
    whole: bool,
) -> None:
    """Redraws the table on a terminal."""
    lines = list_lines(rows, columns, format_=format_, whole=whole)
    if not format_ and len(lines) > max(room()[0], len(rows) + 1):
        # A narrow terminal gets one line per value, which would hide most containers. Cut the rows instead.
        live.draw(list_lines(rows, columns, format_=None, whole=True))
    else:
        live.draw("\n".join(lines).split("\n"), raw=True)


def _found(name: str, client: Client, at: str) -> _Watched:
    return _Watched(name, client, client.get(f"/containers/{at}/json")["Id"])


def _present(
    *, all_: bool, all_nodes: bool
) -> tuple[list[_Watched], Sequence[tuple[str, ApiError]]]:
    """The containers to watch, and the nodes that did not answer."""
    asked = {"all": "1"} if all_ else {}
    answers, failed = ask_nodes(
        lambda client: (client, client.get("/containers/json", **asked)), all_nodes=all_nodes
    )
    watched = [
        _Watched(item["Id"], client, item["Id"], node)
        for node, (client, found) in answers
        for item in found
    ]
    return watched, failed


def _sorted(
    samples: Mapping[_Watched, Sample | None], before: Mapping[_Watched, Sample | None], by: str
) -> dict[_Watched, Sample | None]:
    """What uses most comes first."""

    def used(watched: _Watched) -> float:
        sample = samples[watched] or {}
        if by == "memory":
            return memory_used(sample.get("memory_stats") or {})
        return cpu_percent(sample, before.get(watched) or {})

    return {watched: samples[watched] for watched in sorted(samples, key=used, reverse=True)}


def _sample(watched: _Watched) -> Sample | None:
    asked = {"stream": "0", "one-shot": "1"}
    try:
        sample: Mapping[str, Any] = watched.client.get(f"/containers/{watched.id}/stats", **asked)
    except ApiError:
        return None  # the container is gone
    return sample


def row(name: str, sample: Sample | None, before: Sample | None, *, whole: bool) -> dict[str, str]:
    """A line of the table.

    Args:
        name: As the user named it, or its id.
        sample: What it uses now; None: it is gone.
        before: The sample before, for the share of the processors.
        whole: Whether ids are shown in full.
    """
    if sample is None:
        fields = ("ID", "Name", "CPUPerc", "MemUsage", "MemPerc", "NetIO", "BlockIO", "PIDs")
        return {"Container": name, **dict.fromkeys(fields, UNKNOWN)}
    memory = sample.get("memory_stats") or {}
    used, limit = memory_used(memory), int(memory.get("limit") or 0)
    received, sent = _network(sample.get("networks") or {})
    read, written = _blocks(sample.get("blkio_stats") or {})
    return {
        "Container": name,
        "ID": formatting.short(str(sample.get("id", "")), whole=whole),
        "Name": str(sample.get("name", "")).lstrip("/"),
        "CPUPerc": f"{cpu_percent(sample, before or {}):.2f}%",
        "MemUsage": f"{formatting.binary_size(used)} / {formatting.binary_size(limit)}",
        "MemPerc": f"{100 * used / limit if limit else 0:.2f}%",
        "NetIO": f"{formatting.size(received, digits=3)} / {formatting.size(sent, digits=3)}",
        "BlockIO": f"{formatting.size(read, digits=3)} / {formatting.size(written, digits=3)}",
        "PIDs": str((sample.get("pids_stats") or {}).get("current") or 0),
    }


def cpu_percent(sample: Sample, before: Sample) -> float:
    """The share of one processor, so that two busy ones are 200."""
    now, then = sample.get("cpu_stats") or {}, before.get("cpu_stats") or {}
    used = _total(now) - _total(then)
    passed = int(now.get("system_cpu_usage") or 0) - int(then.get("system_cpu_usage") or 0)
    if not then or used <= 0 or passed <= 0:
        return 0.0
    processors = int(now.get("online_cpus") or 0) or len(
        (now.get("cpu_usage") or {}).get("percpu_usage") or [0]
    )
    return used / passed * processors * 100


def _total(stats: Mapping[str, Any]) -> int:
    return int((stats.get("cpu_usage") or {}).get("total_usage") or 0)


def memory_used(memory: Mapping[str, Any]) -> int:
    """Without the pages of files that can be dropped at any time (cgroup v1 and v2 name them differently)."""
    usage, stats = int(memory.get("usage") or 0), memory.get("stats") or {}
    inactive = int(stats.get("total_inactive_file", stats.get("inactive_file", 0)) or 0)
    return usage - inactive if inactive < usage else usage


def _network(networks: Mapping[str, Mapping[str, int]]) -> tuple[int, int]:
    return (
        sum(int(item.get("rx_bytes") or 0) for item in networks.values()),
        sum(int(item.get("tx_bytes") or 0) for item in networks.values()),
    )


def _blocks(stats: Mapping[str, Any]) -> tuple[int, int]:
    entries = stats.get("io_service_bytes_recursive") or []
    read, written = (
        sum(
            int(item.get("value") or 0) for item in entries if item.get("op", " ")[:1].lower() == op
        )
        for op in "rw"
    )
    return read, written
