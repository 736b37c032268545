#!/bin/sh
# Sets up what the tests need and runs them.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
cd "$here"
venv=$here/.venv
# For registries that are slow, or fail for a moment; what the user has set counts.
export PIP_RETRIES="${PIP_RETRIES:-10}" PIP_DEFAULT_TIMEOUT="${PIP_DEFAULT_TIMEOUT:-60}"
# The tests start thousands of Python processes; without cached bytecode each would compile swarmd again.
unset PYTHONDONTWRITEBYTECODE
unset PYTHONUNBUFFERED # it would hide a missing flush

usage() {
    cat <<END
usage: ./test.sh [all | lint | unit [PYTEST ARGS…] | integration [PYTEST ARGS…]]
       ./test.sh quick [BASE]                     lint, the unit tests that the changes since the commit BASE can affect, and
                                                  the main jobs on one cluster; says what it left out
       ./test.sh bench [NAME…] [--quick] [--json FILE]
                                                  benchmarks; the results never fail the run
       ./test.sh chaos [--rounds N] [--seed S] [--only PART]
                                                  long runs: properties with new examples, simulation, 5,000 simulated agents,
                                                  the exhaustive forms of integration tests, kill -9 of a host, faults among managers,
                                                  false alarms under CPU load, kill -9 at every step of a start,
                                                  power cuts that lose unflushed writes (power),
                                                  faults during the passes of standby copies, and failovers (standby),
                                                  PostgreSQL through updates, faults and volume moves (stateful), 30 pipeline
                                                  steps a round under load (releases) and an upgrade
       ./test.sh vm [--list] [NAME…]              Debian virtual machines: install, reboot, power cut, other firewalls, AppArmor, arm64

  all (the default) is lint, unit and integration. Integration, bench and chaos need root: they create their own
  network namespaces, mounts and cgroups, and clean up after themselves. The test of ./quickstart.sh acts on
  this host itself (bridge swarmd0, nftables table swarmd) and undoes it; it is skipped if swarmd is already running.
  The script installs Debian packages, and Python packages in $venv. To undo: rm -r $venv
END
}

say() { printf '==> %s\n' "$*"; }
die() { printf 'test.sh: %s\n' "$*" >&2; exit 1; }

# shellcheck source=scripts/requirements.sh
. "$here/scripts/requirements.sh"
unit_needs="$requirements busybox git"
quick_needs="$unit_needs curl restic"
browser=chromium
! command -v apt-get >/dev/null || browser=chromium-headless-shell
integration_needs="$quick_needs $browser crun haproxy iptables mkfs.ext4 mkfs.xfs pebble rsync runc skopeo ssh systemd-analyze wireguard-go"

need_python() {
    stamp=$venv/.test
    if [ -x "$venv/bin/pytest" ] && cmp -s pyproject.toml "$stamp"; then return; fi
    say "installing swarmd, its dependencies and its test tools into $venv"
    [ -x "$venv/bin/python" ] || "$(find_python)" -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --editable '.[dev]' 2>"$venv/pip.log" ||
        { cat "$venv/pip.log" >&2; die "pip could not install the dependencies"; }
    cp pyproject.toml "$stamp"
    cp pyproject.toml "$venv/.quickstart"
}

# Programs of a Debian package, not installed: the package would start a service, or change this host's firewall.
extract() {
    package=$1 target=$2
    shift 2
    command -v apt-get >/dev/null || die "missing on this host: ${1##*/}"
    say "extracting ${1##*/} from the Debian package $package into $venv"
    mkdir -p "$venv/unpacked" "$venv/bin"
    (
        cd "$venv/unpacked" &&
            { apt download "$package" 2>/dev/null || { update_lists && apt download "$package" 2>/dev/null; }; } &&
            dpkg-deb -x "$package"_*.deb . && mv "$@" "$target"
    ) || die "could not download ${1##*/}"
    rm -rf "$venv/unpacked"
}

need_program() {
    package=$1
    shift
    PATH=$PATH:$venv/bin
    command -v "${1##*/}" >/dev/null || extract "$package" "$venv/bin/" "$@"
}

need_docker_client() { need_program docker.io usr/bin/docker; }

# Some tests need Debian's own client, also where a newer one is on the PATH.
need_debian_client() {
    command -v apt-get >/dev/null || return 0
    [ -x /usr/bin/docker ] || [ -x "$venv/bin/docker-debian" ] || extract docker.io "$venv/bin/docker-debian" usr/bin/docker
}

# Newer than Debian's; without them their tests are skipped.
need_newer_clients() {
    [ ! -x "$venv/clients/bin/docker-buildx" ] || return 0
    if ! command -v micromamba >/dev/null; then
        say "micromamba is not installed: skipping the tests of docker CLI 29, compose 5 and buildx"
        return
    fi
    say "installing docker CLI, compose and buildx from conda-forge into $venv/clients"
    micromamba create -q -y -p "$venv/clients" -c conda-forge 'docker-cli>=29' 'docker-compose>=5' docker-buildx >"$venv/clients.log" 2>&1 && return
    rm -rf "$venv/clients"
    say "the download failed ($venv/clients.log): skipping the tests of docker CLI 29, compose 5 and buildx"
}

# The current restic, and rclone as an S3 server; without them most tests of backups are skipped.
need_backup_tools() {
    [ ! -x "$venv/backup-tools/bin/rclone" ] || return 0
    if ! command -v micromamba >/dev/null; then
        say "micromamba is not installed: skipping the tests of backups with S3"
        return
    fi
    say "installing restic and rclone from conda-forge into $venv/backup-tools"
    micromamba create -q -y -p "$venv/backup-tools" -c conda-forge 'restic>=0.18' 'rclone>=1.70' >"$venv/backup-tools.log" 2>&1 && return
    rm -rf "$venv/backup-tools"
    say "the download failed ($venv/backup-tools.log): skipping the tests of backups with S3"
}

# A peer of `bench routes`; without it its row says "absent".
need_traefik() {
    [ ! -x "$venv/traefik/bin/traefik" ] || return 0
    if ! command -v micromamba >/dev/null; then
        say "micromamba is not installed: skipping the comparison with Traefik"
        return
    fi
    say "installing Traefik from conda-forge into $venv/traefik"
    micromamba create -q -y -p "$venv/traefik" -c conda-forge 'traefik>=3' >"$venv/traefik.log" 2>&1 && return
    rm -rf "$venv/traefik"
    say "the download failed ($venv/traefik.log): skipping the comparison with Traefik"
}

# The newest Python, with swarmd, for a smoke test; without it that test is skipped.
need_newest_python() {
    ! cmp -s pyproject.toml "$venv/newest/.test" || return 0
    if ! command -v micromamba >/dev/null; then
        say "micromamba is not installed: skipping the smoke test under the newest Python"
        return
    fi
    say "installing the newest Python from conda-forge into $venv/newest"
    rm -rf "$venv/newest"
    { micromamba create -q -y -p "$venv/newest" -c conda-forge python pip && "$venv/newest/bin/pip" install --quiet --no-compile --editable .; } \
        >"$venv/newest.log" 2>&1 && cp pyproject.toml "$venv/newest/.test" && return
    rm -rf "$venv/newest"
    say "the installation failed ($venv/newest.log): skipping the smoke test under the newest Python"
}

need_sshd() {
    need_program openssh-server usr/sbin/sshd
    ! command -v apt-get >/dev/null || need libwrap.so.0 # of Debian's
}

need_prometheus() { need_program prometheus usr/bin/prometheus usr/bin/promtool; }

need_registry() { need_program docker-registry usr/bin/docker-registry; }

# They only check the dashboard's page, which has no build step. New releases find new faults in unchanged code.
page_tools="typescript@5.9.3 @biomejs/biome@2.6.11"
need_page_tools() {
    [ "$(cat "$venv/page-tools/installed" 2>/dev/null)" != "$page_tools" ] || return 0
    need npm
    say "installing $page_tools into $venv/page-tools"
    mkdir -p "$venv/page-tools"
    # shellcheck disable=SC2086 # a list of words
    npm install --prefix "$venv/page-tools" --loglevel=error --no-save --no-package-lock --no-audit --no-fund --ignore-scripts \
        $page_tools >/dev/null || die "npm could not install $page_tools"
    echo "$page_tools" >"$venv/page-tools/installed"
}

need_root() { [ "$(id -u)" -eq 0 ] || die "$1 needs root: sudo ./test.sh $1"; }

need_linters() {
    need python3 shellcheck
    need_python
    need_page_tools
}

need_integration_programs() {
    # shellcheck disable=SC2086 # a list of words
    need $integration_needs
    need_docker_client
    need_debian_client
    need_newer_clients
    need_backup_tools
    need_registry
    need_sshd
    need_prometheus
}

need_integration_tools() {
    need_integration_programs
    need_python
    need_newest_python
}

lint() {
    need_linters
    say "lint: ruff, mypy, import-linter, shellcheck, biome, tsc"
    "$venv/bin/ruff" check .
    "$venv/bin/ruff" format --check .
    "$venv/bin/mypy"
    "$venv/bin/lint-imports" --no-cache >/tmp/lint-imports.$$ 2>&1 || { cat /tmp/lint-imports.$$; rm -f /tmp/lint-imports.$$; exit 1; }
    rm -f /tmp/lint-imports.$$
    shellcheck -x quickstart.sh test.sh install.sh scripts/*.sh .ci/run examples/*/*.sh examples/hello/serve examples/site/index.cgi \
        cli/swarmctl/cluster/remote/*.sh integration/real_hosts/*.sh
    (cd cli/swarmctl/dashboard && "$venv/page-tools/node_modules/.bin/biome" ci --error-on-warnings .)
    "$venv/page-tools/node_modules/.bin/tsc" --project cli/swarmctl/dashboard
}

names_a_test() {
    for argument in "$@"; do
        [ ! -e "${argument%%::*}" ] || return 0
    done
    return 1
}

unit() {
    # shellcheck disable=SC2086 # a list of words
    need $unit_needs
    need_python
    say "unit tests"
    # Starting the workers takes longer than a few files do.
    if [ $# -eq 0 ] || [ $# -gt 10 ]; then set -- --numprocesses 2 --durations 5 "$@"; fi
    # With a fixed order of sets, a seed gives the same examples and simulations in every run.
    PYTHONHASHSEED=0 "$venv/bin/pytest" -q "$@"
}

# Beside five other clusters, swarmd would miss this test's deadlines.
timed=integration/services/test_updates_under_load.py::test_after_a_lost_worker_failures_end_soon_after_it_is_down

integration() {
    need_root integration
    need_integration_tools
    say "integration tests: real containers, real networks"
    if [ $# -gt 0 ]; then
        names_a_test "$@" || set -- integration "$@"
        "$venv/bin/pytest" -q "$@"
        return
    fi
    untimed_tests
    timed_test
}

# Hosts of their own wait most of the time: six files at once, the longest first (integration/conftest.py). What
# acts on this host itself then has it alone.
untimed_tests() {
    "$venv/bin/pytest" -q integration --ignore integration/hosts/test_quickstart.py --deselect "$timed" --numprocesses 6 \
        --dist loadfile --no-loadscope-reorder --durations 15
    "$venv/bin/pytest" -q integration/hosts/test_quickstart.py
}

bench() {
    need_root bench
    # shellcheck disable=SC2086 # a list of words
    need $integration_needs chromium wrk
    need_python
    need_docker_client
    need_registry
    need_sshd
    need_backup_tools
    need_traefik
    SWARMD_EXHAUSTIVE=1 "$venv/bin/python" -m integration.bench "$@"
}

chaos() {
    need_root chaos
    # shellcheck disable=SC2086 # a list of words
    need $integration_needs git
    need_python
    need_docker_client
    need_newer_clients
    need_backup_tools
    need_registry
    need_sshd
    SWARMD_EXHAUSTIVE=1 "$venv/bin/python" -m integration.chaos "$@"
}

vm() {
    need python3
    need_python
    if [ "${1:-}" != --list ]; then
        need_root vm
        need busybox depmod git mkfs.ext4 mmdebstrap qemu-img qemu-system-aarch64 qemu-system-x86_64 ssh
    fi
    "$venv/bin/python" -m integration.real_hosts "$@"
}

# Runs a function and a command at once. Both run to their end; either can fail the run.
together() {
    foreground=$1
    shift
    "$@" &
    other=$!
    trap wait EXIT
    "$foreground"
    wait "$other"
}

need_all_programs() {
    # shellcheck disable=SC2086 # a list of words
    need $integration_needs shellcheck # in one run of apt
    need_integration_programs
}

timed_test() {
    need_integration_tools
    "$venv/bin/pytest" -q "$timed"
}

all() {
    need_root all
    need python3
    together need_python need_all_programs
    need_linters
    together lint timed_test # each uses about one core
    unit
    need_integration_tools # for its PATH
    say "integration tests: real containers, real networks"
    untimed_tests
    say "passed in $(($(date +%s) - began)) s"
}

main_jobs() {
    if [ "$(id -u)" -eq 0 ]; then
        # shellcheck disable=SC2086 # a list of words
        need $quick_needs
        need_docker_client
        say "integration tests: the main jobs on one cluster"
        "$venv/bin/pytest" -q integration/test_main_jobs.py
    fi
}

quick() {
    need python3 git
    need_python
    selected=$("$venv/bin/python" scripts/affected_tests.py "$@" 2>"$venv/selection") || die "$(cat "$venv/selection")"
    say "$(cat "$venv/selection")"
    need_linters
    together lint main_jobs
    # shellcheck disable=SC2086 # a list of words
    [ -z "$selected" ] || unit $selected
    say "passed in $(($(date +%s) - began)) s. $(cat "$venv/selection")"
    if [ "$(id -u)" -eq 0 ]; then
        say "Left out: all integration tests but integration/test_main_jobs.py. To run everything: ./test.sh"
    else
        say "Left out: all integration tests, which need root. To run everything: sudo ./test.sh"
    fi
}

began=$(date +%s)
what=${1:-all}
[ $# -gt 0 ] && shift
case $what in
    all) all ;;
    quick) quick "$@" ;;
    lint) lint ;;
    unit) unit "$@" ;;
    integration) integration "$@" ;;
    bench) bench "$@" ;;
    chaos) chaos "$@" ;;
    vm) vm "$@" ;;
    -h | --help | help) usage ;;
    *) usage >&2; exit 2 ;;
esac
