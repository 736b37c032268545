"""Hosts without swarmd, each with a real sshd, and a workstation that has their keys.

``install.sh`` runs there as it is. Stand-ins replace systemd, apt and pip, which ``./test.sh vm`` covers.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import aiohttp

from cli.lab import leftovers
from cli.lab.conditions import HOME, Conditions
from cli.lab.links import Switch
from cli.lab.programs import inside
from integration.support.host import REPOSITORY
from integration.support.links import run
from integration.support.pretend_host import PretendHost, started

NETWORK = "10.125.0.0/24"
BIN = REPOSITORY / ".venv/bin"
COMMAND_SECONDS_MAX = 600
STALL_BUILD, FAIL_START = "/run/hold-build", "/run/fail-start"
"""Files that cause faults on a host. ``FAIL_START`` applies once."""
BUILDS = "/run/builds"
"""Has a line for each build that has started on a host."""

_PYTHON = """#!/bin/sh
[ "$*" = "-P -m venv ${{4:-}}" ] || exec {python} "$@"
{python} -m venv --without-pip "$4" && cp {shared}/pip "$4/bin/pip"
"""
_PIP = """#!/bin/sh -e
case $* in *--require-hashes*) exit ;; esac # the libraries are those of the tests
for source; do :; done
release=${{source%/source}}
echo "$release" >>{builds}
while [ -e {hold} ]; do sleep 0.1; done
flock {shared}/pip sh -c "[ -e {shared}/source ] || cp -r $source {shared}/source" # compiled once for all hosts
printf '%s\\n' {shared}/source {libraries} >"$(echo "$release"/lib/python*/site-packages)/swarmd.pth"
flock {shared}/pip sh -c "[ -e {shared}/source/cli/__pycache__ ] || $release/bin/python -Pc 'import cli.swarmd.main'"
for name in swarmd swarmctl; do
    printf '#!%s\\nfrom cli.%s.main import main\\nmain()\\n' "$release/bin/python" $name >"$release/bin/$name"
    chmod +x "$release/bin/$name"
done
"""
_SYSTEMCTL = """#!/bin/sh
case $1 in
reboot) setsid "$0" boot >/dev/null 2>&1 </dev/null & exit ;;
boot | restart) ;;
*) exit 0 ;;
esac
if pid=$(cat /run/swarmd/swarmd.pid 2>/dev/null) && kill "$pid"; then
    while kill -0 "$pid" 2>/dev/null; do sleep 0.05; done
fi
if [ "$1" = boot ]; then # the kernel is shared, so a reboot is a restart of swarmd with a new boot ID
    rm -f /run/reboot-required
    cat /proc/sys/kernel/random/uuid >/run/boot_id
fi
! rm {fail} 2>/dev/null || exit 1
uname -n >>{shared}/starts
setsid /opt/swarmd/current/bin/swarmd >>/var/log/swarmd.log 2>&1 </dev/null &
while kill -0 $! && [ ! -S /run/swarmd/swarmd.sock ]; do sleep 0.05; done
"""
_SSHD_CONFIG = """
HostKey {shared}/host_key
AuthorizedKeysFile {shared}/key.pub
PermitRootLogin yes
PasswordAuthentication no
StrictModes no
PidFile none
# The default, post-quantum exchange would take a third of the CPU time of the test.
KexAlgorithms curve25519-sha256
ForceCommand printf '%s\\n' "$SSH_ORIGINAL_COMMAND" >>{shared}/commands; eval "$SSH_ORIGINAL_COMMAND"
"""
_ACCOUNTS = """
mkdir -p /run/home/.ssh /run/sshd
sed -e 's|^root:.*|root:x:0:0:root:/run/home:/bin/sh|' -e /^sshd:/d -i /etc/passwd
echo 'sshd:x:65533:65534::/run/sshd:/usr/sbin/nologin' >>/etc/passwd
"""
_SET_UP = """
set -e
hostname {name}
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
[ ! -d /boot ] || mount -t tmpfs tmpfs /boot
mkdir -p /run/systemd/system /run/bin/upper /run/bin/work
echo 'guest:*:65532:65534::/:/bin/sh' >>/etc/passwd
echo 'cgroup-parent: /{namespace}' >/etc/swarmd/swarmd.yaml
cp {shared}/python3 {shared}/systemctl /run/bin/upper/
for name in apt-get journalctl; do ln -s true /run/bin/upper/$name; done
for name in ufw firewall-cmd; do ln -s /bin/false /usr/local/bin/$name; done
mount -t overlay -o lowerdir=/usr/bin,upperdir=/run/bin/upper,workdir=/run/bin/work overlay /usr/bin
"""


@dataclass(frozen=True)
class SshHosts:
    """The workstation's ssh knows each host by its name, and has no key for the name ``stranger``."""

    hosts: dict[str, PretendHost]
    addresses: dict[str, str]
    workstation: PretendHost
    shared: Path

    def __getitem__(self, name: str) -> PretendHost:
        return self.hosts[name]

    def swarmctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs swarmctl on the workstation."""
        return self.python("-m", "cli.swarmctl.main", *words)

    def python(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs the Python of these tests on the workstation."""
        environment = ("env", "-i", "HOME=/run/home", "PATH=/usr/bin:/bin")
        command = (*environment, sys.executable, *words)
        return self.workstation.run(*command, check=False, seconds=COMMAND_SECONDS_MAX)

    def take_starts(self) -> list[str]:
        """The hosts on which swarmd was started since the last call, in order."""
        names = (self.shared / "starts").read_text().split()
        (self.shared / "starts").write_text("")
        return names


@contextlib.contextmanager
def ssh_hosts(names: Sequence[str], homes: Sequence[str] = ()) -> Iterator[SshHosts]:
    """The hosts, for as long as the context lasts. ``homes`` are behind routers that forward only ssh."""
    switch = Switch(f"ssh{os.getpid()}", NETWORK)
    with contextlib.ExitStack() as stack:
        shared = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ssh-hosts-")))
        _write_files(shared)
        stack.callback(switch.erase)
        switch.make()

        def start(name: str, namespace: str) -> PretendHost:
            stack.callback(leftovers.remove_groups, f"/{namespace}")
            host = stack.enter_context(started("nsenter", f"--net=/run/netns/{namespace}"))
            host.run("sh", "-c", _SET_UP.format(name=name, namespace=namespace, shared=shared))
            return host

        hosts, addresses = {}, {}
        for number, name in enumerate((*names, *homes), 1):
            namespace, port = f"{switch.namespace}-{name}", switch.port(number, name)
            run("ip", "netns", "add", namespace)
            stack.callback(run, "ip", "netns", "del", namespace)
            if name in homes:
                port.conditions = Conditions(nat=HOME)
                stack.callback(port.unplug)
            port.plug(namespace)
            if name in homes:
                rule = "add rule ip router inbound iifname eth0 tcp dport 22 dnat to 192.168.0.2"
                run(*inside(port.router), "nft", rule)
            hosts[name], addresses[name] = start(name, namespace), port.address
            start_sshd(hosts[name], shared)
        workstation = start("workstation", switch.namespace)
        # The Python of these tests may be a link to /usr/bin/python3, whose stand-in would lose the venv.
        workstation.run("ln", "-sf", Path(sys.executable).resolve(), "/usr/bin/python3")
        configure_ssh(workstation, addresses, shared)
        yield SshHosts(hosts, addresses, workstation, shared)


def write_ssh_files(shared: Path) -> None:
    """Writes the keys and the configuration for ``start_sshd`` and ``configure_ssh``."""
    for key in ("key", "host_key"):
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", shared / key)
    (shared / "known_hosts").write_text(f"known {(shared / 'host_key.pub').read_text()}")
    (shared / "sshd_config").write_text(_SSHD_CONFIG.format(shared=shared))


def start_sshd(host: PretendHost, shared: Path) -> None:
    sshd = shutil.which("sshd", path=f"{BIN}:{os.environ['PATH']}:/usr/sbin")
    assert sshd, "there is no sshd: ./test.sh integration fetches it"
    host.run("sh", "-ec", _ACCOUNTS)
    host.run(sshd, "-f", shared / "sshd_config", "-E", "/var/log/sshd.log")


def configure_ssh(client: PretendHost, addresses: dict[str, str], shared: Path) -> None:
    """Lets root on the client log in to these hosts by name."""
    client.run("sh", "-ec", _ACCOUNTS)
    client.path("/run/home/.ssh/config").write_text(
        "".join(
            f"Host {name}\n  HostName {address}\n  HostKeyAlias known\n"
            for name, address in addresses.items()
        )
        + f"Host stranger\n  HostName {next(iter(addresses.values()))}\n"
        + f"Host *\n  IdentityFile {shared}/key\n  UserKnownHostsFile {shared}/known_hosts\n"
    )


def _write_files(shared: Path) -> None:
    shared.chmod(0o755)
    write_ssh_files(shared)
    libraries = Path(aiohttp.__file__).parents[1]
    files = {
        "python3": _PYTHON.format(python=Path(sys.executable).resolve(), shared=shared),
        "pip": _PIP.format(shared=shared, libraries=libraries, builds=BUILDS, hold=STALL_BUILD),
        "systemctl": _SYSTEMCTL.format(shared=shared, fail=FAIL_START),
        "starts": "",
        "commands": "",
    }
    for name, text in files.items():
        (shared / name).write_text(text)
        (shared / name).chmod(0o755 if text.startswith("#!") else 0o644)
    (shared / "commands").chmod(0o666)
