"""Fetches a git repository as a tar archive: its files never lie in a working tree.

```
 git fetch --depth 1 ─▶ objects ─▶ the tree of #ref, its submodules read into it ─▶ the tree of :subdir ─▶ git archive
```

A subdirectory is looked up among git's objects, where a symbolic link is a file like others: it cannot lead out of the
repository. What is in the archive is for the unpacker to judge.
"""

import asyncio
import os
import re
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urljoin

from common.aio.gather import gather_all
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    SystemFailureError,
    TooLargeError,
    UnavailableError,
)
from worker.build.context.download import http_url, proxy_of, without_password
from worker.containers.oom_order import KILLED_FIRST

if TYPE_CHECKING:
    from worker.images.registry.address_filter import AddressFilter

FETCH_SECONDS_MAX: Final = 900.0
"""For one command of git."""
PACK_BYTES_MAX: Final = 4 * 1024**3
"""Of one file that git writes."""
SUBMODULES_MAX: Final = 64
OUTPUT_BYTES_MAX: Final = 4 * 1024 * 1024
_PROTOCOLS: Final = "http:https:git:ssh"
_PINS_ADDRESSES_SINCE: Final = (2, 37)
"""The version of git that has ``http.curloptResolve``."""
_HOST: Final = re.compile(r"[a-z0-9._:-]+")
_GITLINK: Final = "160000"
_REPOSITORY: Final = re.compile(
    r"(git://|ssh://|git@|github\.com/).+|[\w.-]+@[\w.-]+:.+|https?://.+\.git/?", re.DOTALL
)
_ATTRIBUTES: Final = "* -export-ignore -export-subst\n"
"""An archive has all files, as a checkout has."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GitSource:
    """``repository#ref:subdir``."""

    url: str
    ref: str = ""
    """A branch, a tag or a commit; "" is the repository's default."""
    subdir: str = ""


def git_source(text: str) -> GitSource | None:
    """The repository that a build's address names; None: it is no repository.

    Raises:
        InvalidInputError: ref or subdirectory cannot be.
    """
    url, _, fragment = text.partition("#")
    if not _REPOSITORY.fullmatch(url):
        return None
    ref, _, subdir = fragment.partition(":")
    if ref.startswith("-") or any(char.isspace() for char in ref):
        raise InvalidInputError(f"invalid git reference {ref!r}")
    parts = [part for part in subdir.split("/") if part not in ("", ".")]
    if ".." in parts:
        raise InvalidInputError(f"the subdirectory {subdir!r} is outside of the repository")
    if url.startswith("github.com/"):
        url = f"https://{url}"
    return GitSource(url=url, ref=ref, subdir="/".join(parts))


async def git_archive(
    source: GitSource, place: Path, address_filter: "AddressFilter | None" = None
) -> Path:
    """Fetches a repository into a new directory ``place``; gives the tar archive of its files.

    Raises:
        InvalidInputError: there is no such repository, ref or subdirectory.
        UnavailableError: the server does not answer in time.
        ForbiddenError: the filter refuses the repository or a submodule.
        TooLargeError: it is larger than ``PACK_BYTES_MAX``.
        SystemFailureError: git is not installed, or the disk failed.
    """
    repository = _Repository(place, address_filter)
    await repository.create()
    commit = await repository.fetch(source.url, source.ref)
    tree = await repository.with_submodules(commit, source.url)
    if source.subdir:
        tree = await repository.subtree(tree, source)
    return await repository.archive(tree, commit)


class _Repository:
    """A repository without a working tree."""

    def __init__(self, place: Path, address_filter: "AddressFilter | None") -> None:
        self._filter = address_filter
        self._restrictions: Mapping[str, str] = {}
        """Environment variables that confine the next fetch."""
        self._place, self._submodules = place, 0
        self._work_tree = place / "empty"
        """Some commands insist on one; no file is written to it."""

    async def create(self) -> None:
        """Makes the repository."""
        await self._git("init", "--quiet", "--bare", str(self._place), inside=False)
        attributes = self._place / "info" / "attributes"
        attributes.parent.mkdir(exist_ok=True)
        attributes.write_text(_ATTRIBUTES)
        self._work_tree.mkdir()

    async def fetch(self, url: str, ref: str) -> str:
        """Fetches one commit; gives its id."""
        if self._filter is not None:
            url = await self._confine(url, self._filter)
        try:
            await self._git("fetch", "--quiet", "--depth=1", "--no-tags", "--", url, ref or "HEAD")
        except InvalidInputError:
            # a server that knows only whole repositories, or the beginning of a commit's id
            await self._git(
                "fetch",
                "--quiet",
                "--",
                url,
                "+refs/heads/*:refs/heads/*",
                "+refs/tags/*:refs/tags/*",
            )
            if not ref:
                await self._git("fetch", "--quiet", "--", url, "HEAD")
        else:
            ref = ""
        try:
            return await self._git("rev-parse", "--verify", f"{ref or 'FETCH_HEAD'}^{{commit}}")
        except InvalidInputError:
            raise InvalidInputError(
                f"repository {without_password(url)} has no branch, tag or commit {ref!r}"
            ) from None

    async def _confine(self, text: str, address_filter: "AddressFilter") -> str:
        """Restricts git to the checked addresses of a URL's host; returns the URL in canonical form."""
        if not text.startswith(("http://", "https://")):  # ssh would use the node's keys
            raise ForbiddenError(
                f"the role deploy cannot fetch {without_password(text)}", hint="use http or https"
            )
        url = http_url(text)
        host, proxy = url.raw_host or "", proxy_of(url)
        if not _HOST.fullmatch(host):
            raise InvalidInputError(f"invalid URL {without_password(text)!r}")
        addresses = await address_filter.check(host, is_proxied=bool(proxy))
        version = re.findall(r"\d+", await self._git("version"))
        if tuple(map(int, version[:2])) < _PINS_ADDRESSES_SINCE:
            raise ForbiddenError(
                "the role deploy cannot fetch git repositories on this node",
                hint="install git 2.37 or later",
            )
        settings = {"http.followRedirects": "false", "http.proxy": proxy}
        if addresses and ":" not in host:
            listed = ",".join(f"[{one}]" if ":" in str(one) else str(one) for one in addresses)
            settings["http.curloptResolve"] = f"{host}:{url.port}:{listed}"
        variables = {"GIT_ALLOW_PROTOCOL": "http:https", "no_proxy": "", "NO_PROXY": ""}
        for number, (key, value) in enumerate(settings.items()):
            variables |= {f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value}
        self._restrictions = variables | {"GIT_CONFIG_COUNT": str(len(settings))}
        return str(url)

    async def with_submodules(self, commit: str, url: str) -> str:
        """The tree of a commit, in which each submodule is a directory."""
        await self._git("read-tree", commit)
        await self._read_submodules(commit, url, "")
        return await self._git("write-tree")

    async def _read_submodules(self, commit: str, url: str, above: str) -> None:
        for path, given in (await self._submodule_urls(commit)).items():
            entry = await self._git("ls-tree", commit, "--", f":(literal){path}")
            if not entry.startswith(_GITLINK):  # it is named, and not there
                continue
            wanted = entry.split()[2]
            self._submodules += 1
            if self._submodules > SUBMODULES_MAX:
                raise InvalidInputError(f"the repository has more than {SUBMODULES_MAX} submodules")
            inner = _submodule_url(url, given)
            found = await self.fetch(inner, wanted)
            await self._git("update-index", "--force-remove", "--", f"{above}{path}")
            await self._git("read-tree", f"--prefix={above}{path}/", found)
            await self._read_submodules(found, inner, f"{above}{path}/")

    async def _submodule_urls(self, commit: str) -> Mapping[str, str]:
        """Path and URL of each submodule that ``.gitmodules`` names."""
        try:
            listed = await self._git("config", f"--blob={commit}:.gitmodules", "-z", "--list")
        except InvalidInputError:
            return {}
        found: dict[str, dict[str, str]] = {}
        for item in filter(None, listed.split("\0")):
            key, _, value = item.partition("\n")
            section, _, name = key.rpartition(".")
            found.setdefault(section, {})[name] = value
        return {one["path"]: one["url"] for one in found.values() if {"path", "url"} <= one.keys()}

    async def subtree(self, tree: str, source: GitSource) -> str:
        """The tree of the subdirectory; a link is none."""
        try:
            found = await self._git("rev-parse", "--verify", f"{tree}:{source.subdir}")
            return await self._git("rev-parse", "--verify", f"{found}^{{tree}}")
        except InvalidInputError:
            raise InvalidInputError(
                f"repository {without_password(source.url)} has no directory {source.subdir!r}"
            ) from None

    async def archive(self, tree: str, commit: str) -> Path:
        """The files of a tree, with the time of the commit."""
        when = await self._git("show", "--no-patch", "--format=%ct", commit)
        dated = await self._git("commit-tree", tree, "-m", "context", when=f"@{when} +0000")
        target = self._place / "context.tar"
        await self._git("archive", "--format=tar", f"--output={target}", dated)
        return target

    async def _git(self, *words: str, when: str = "", inside: bool = True) -> str:
        """Runs git; gives its output.

        Raises:
            InvalidInputError: it failed.
        """
        if shutil.which("git") is None:
            raise SystemFailureError(
                "building from a git repository requires git, which is not installed",
                hint="install it on this node",
            )
        place = (f"--git-dir={self._place}", f"--work-tree={self._work_tree}") if inside else ()
        process = await asyncio.create_subprocess_exec(
            "sh",
            "-c",
            # The repository decides how much memory git needs, so it must not inherit swarmd's protection.
            f"echo {KILLED_FIRST} >/proc/self/oom_score_adj; "
            f'ulimit -f {PACK_BYTES_MAX // 512}; exec git "$@"',
            "git",
            *place,
            *words,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            cwd=self._work_tree if inside else "/",
            env={**_environment(when), **self._restrictions},
            start_new_session=True,
        )
        return await _result(process, words)


async def _result(process: asyncio.subprocess.Process, words: tuple[str, ...]) -> str:
    if process.stdout is None or process.stderr is None:
        raise SystemFailureError("cannot read the output of git")
    try:
        async with asyncio.timeout(FETCH_SECONDS_MAX):
            out, errors = await gather_all([_read(process.stdout), _read(process.stderr)])
            await process.wait()
    except TimeoutError:
        raise UnavailableError(
            f"git {words[0]} timed out after {FETCH_SECONDS_MAX:.0f} seconds"
        ) from None
    finally:
        if process.returncode is None:
            _end(process)
            await process.wait()
    if process.returncode in (-25, 153):  # SIGXFSZ
        raise TooLargeError(f"the git repository is larger than {PACK_BYTES_MAX} bytes")
    if process.returncode:
        raise InvalidInputError(_reason(errors.decode(errors="replace"), words))
    return out.decode("utf-8", "surrogateescape").strip("\n")


async def _read(stream: asyncio.StreamReader) -> bytes:
    found = bytearray()
    while piece := await stream.read(OUTPUT_BYTES_MAX):
        found += piece
        if len(found) > OUTPUT_BYTES_MAX:
            raise TooLargeError("the git repository has too many submodules or overlong names")
    return bytes(found)


def _end(process: asyncio.subprocess.Process) -> None:
    """Ends git and what it has started: they are a session of their own."""
    try:
        os.killpg(process.pid, 9)
    except ProcessLookupError:
        return


def _reason(errors: str, words: tuple[str, ...]) -> str:
    lines = [line for line in errors.splitlines() if line.strip()]
    last = next((line for line in lines if line.startswith(("fatal:", "error:"))), "")
    said = last or (lines[-1] if lines else "unknown error")
    return f"git {words[0]}: {without_password(said.removeprefix('fatal: '))}"


def _environment(when: str) -> dict[str, str]:
    """No settings of this host, no questions, and only protocols that leave it."""
    name = {"NAME": "swarmd", "EMAIL": "swarmd@localhost"} | ({"DATE": when} if when else {})
    return {
        "PATH": os.environ.get("PATH", os.defpath),
        "LC_ALL": "C",
        "HOME": "/nonexistent",
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_CONFIG_GLOBAL": "/dev/null",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_ALLOW_PROTOCOL": _PROTOCOLS,
        "GIT_SSH_COMMAND": "ssh -o BatchMode=yes",
        **{key: os.environ[key] for key in _PROXIES if key in os.environ},
        **{
            f"GIT_{who}_{key}": text
            for who in ("AUTHOR", "COMMITTER")
            for key, text in name.items()
        },
    }


_PROXIES: Final = ("http_proxy", "https_proxy", "HTTPS_PROXY", "no_proxy", "NO_PROXY")


def _submodule_url(url: str, given: str) -> str:
    """A submodule's URL, which may be relative to that of its repository."""
    return urljoin(f"{url.rstrip('/')}/", given) if given.startswith(("./", "../")) else given
