#!/bin/sh
# Sets up what the tests need and runs them.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
cd "$here"
venv=$here/.venv
PATH=$PATH:$venv/bin:/usr/sbin:/sbin
# For registries that are slow, or fail for a moment; what the user has set counts.
export PIP_RETRIES="${PIP_RETRIES:-10}" PIP_DEFAULT_TIMEOUT="${PIP_DEFAULT_TIMEOUT:-60}"
# The tests start thousands of Python processes; without cached bytecode each would compile swarmd again.
unset PYTHONDONTWRITEBYTECODE
unset PYTHONUNBUFFERED # it would hide a missing flush

usage() {
    cat <<END
usage: ./test.sh                                  lint, the unit tests with a sample of their slow variants, and each main job on one cluster
       ./test.sh all                              the same with all unit and integration tests: what CI checks
       ./test.sh lint | unit [PYTEST ARGS…] | integration [PYTEST ARGS…]
       ./test.sh bench [NAME…] [--quick] [--json FILE]
                                                  benchmarks; the results never fail the run
       ./test.sh chaos [--rounds N] [--seed S] [--only PART]
                                                  long runs: random faults, simulations, time bounds, the real
                                                  installation, and upgrades from 0.1.0 (integration/README.md)
       ./test.sh apps [STEP…] [--rounds N] [--rented] [--homes] [--wrong-clocks] [--keep]
                                                  WordPress and Gitea under writes: releases, backups, lost hosts, the recipes
       ./test.sh vm [--list] [NAME…]              Debian virtual machines: install, reboot, power cut, other firewalls, AppArmor, arm64

  A run ends with its CPU time by area, and with what it left out and why. With CI=true, leaving something out fails.
  Integration tests, bench, chaos and apps need root: they create their own network namespaces, mounts and cgroups, and
  clean up after themselves. In "all", the test of ./quickstart.sh acts on this host itself (bridge swarmd0, nftables table
  swarmd) and undoes it; it is left out if swarmd is already running.
  The script installs Debian packages, and Python packages in $venv. To undo: rm -r $venv
END
}

say() { printf '==> %s\n' "$*"; }
die() { printf 'test.sh: %s\n' "$*" >&2; exit 1; }

# shellcheck source=scripts/requirements.sh
. "$here/scripts/requirements.sh"
# shellcheck source=scripts/test_report.sh
. "$here/scripts/test_report.sh"
# shellcheck source=scripts/test_tools.sh
. "$here/scripts/test_tools.sh"

# Runs two functions at once. Both run to their end; either can fail the run.
together() {
    "$2" &
    other=$!
    "$1"
    wait "$other"
    other=
}

check_code() {
    say "lint: ruff, mypy, import-linter, shellcheck, biome, tsc"
    "$venv/bin/ruff" check .
    "$venv/bin/ruff" format --check .
    "$venv/bin/mypy"
    "$venv/bin/lint-imports" --no-cache >"$report/imports" 2>&1 || { cat "$report/imports"; exit 1; }
    if has_or_leave_out "lint of shell scripts" shellcheck; then
        shellcheck -x quickstart.sh test.sh install.sh scripts/*.sh .ci/run examples/*/*.sh examples/hello/serve examples/site/index.cgi \
            integration/apps/stand_ins/*/usr/local/bin/* \
            cli/swarmctl/cluster/remote/*.sh integration/real_hosts/*.sh
    fi
    if has_page_tools; then
        (cd cli/swarmctl/dashboard && "$venv/page-tools/node_modules/.bin/biome" ci --error-on-warnings .)
        "$venv/page-tools/node_modules/.bin/tsc" --project cli/swarmctl/dashboard
    else
        leave_out "lint of the dashboard's page" "npm is missing, or could not install $page_tools"
    fi
}

lint() { counted lint check_code; }

# With a fixed order of sets (PYTHONHASHSEED), a seed gives the same examples and simulations in every run.
# A test that hangs ends its shard after faulthandler_timeout.
in_shards() {
    seq 0 $(($1 - 1)) | PYTHONHASHSEED=0 xargs -n 1 -P 0 "$venv/bin/pytest" -q --durations 5 \
        --override-ini faulthandler_exit_on_timeout=true --shards "$@" --shard || return 1
}

unit() {
    say "unit tests"
    case $* in
        "") in_shards 2 ;;
        --sample) in_shards 3 --sample ;; # no cluster runs beside it, so a third process fills the waits of the others
        *)
            # Starting the workers takes longer than a few files do.
            [ $# -le 10 ] || set -- --numprocesses 2 --durations 5 "$@"
            PYTHONHASHSEED=0 "$venv/bin/pytest" -q "$@"
            ;;
    esac
}

# They fill the gaps that the clusters leave. A single process would leave a core idle if the clusters end first.
lint_and_unit_beside_clusters() {
    lint
    status=0
    unit >"$report/unit" 2>&1 || status=$?
    echo
    cat "$report/unit"
    return $status
}

# Succeeds if this host can run clusters; otherwise the report says that it left out $1, and why.
can_run_clusters() {
    if [ -n "$no_clusters" ]; then
        leave_out "$1" "$no_clusters"
        return 1
    fi
    # shellcheck disable=SC2086 # a list of words
    has_or_leave_out "$1" $cluster_needs
}

main_jobs() {
    can_run_clusters "the main jobs on one cluster" || return 0
    say "the main jobs on one cluster"
    "$venv/bin/pytest" -q integration/test_main_jobs.py
}

# Hosts of their own wait most of the time: four files at once, the longest first (integration/conftest.py). More
# would only multiply the heartbeats, healthchecks and requests that continue while a test waits for the CPU.
cluster_tests() {
    # It compares this host's network before and after, so no other integration test runs beside it.
    "$venv/bin/pytest" -q integration/hosts/test_quickstart.py
    # shellcheck disable=SC2086 # a list of words
    has_or_leave_out "the integration tests other than the main jobs" $integration_needs $extracted || { main_jobs; return; }
    say "integration tests: real containers, real networks"
    # Compiles the tests once, or each process would. The run itself reports what cannot be collected.
    "$venv/bin/pytest" --collect-only integration >/dev/null || true
    "$venv/bin/pytest" -q integration --ignore integration/hosts/test_quickstart.py --numprocesses 4 \
        --dist loadfile --no-loadscope-reorder --durations 10
}

names_a_test() {
    for argument in "$@"; do
        [ ! -e "${argument%%::*}" ] || return 0
    done
    return 1
}

integration() {
    [ $# -gt 0 ] || { cluster_tests; return; }
    names_a_test "$@" || set -- integration "$@"
    "$venv/bin/pytest" -q "$@"
}

need_clusters() { [ -z "$no_clusters" ] || die "$what cannot run here: $no_clusters"; }

vm() {
    need python3
    need_python
    if [ "${1:-}" != --list ]; then
        need_clusters
        need busybox depmod git mkfs.ext4 mkfs.xfs mmdebstrap pebble qemu-img qemu-system-aarch64 qemu-system-x86_64 ssh
    fi
    "$venv/bin/python" -m integration.real_hosts "$@"
}

apps() {
    need_clusters
    grep -qsx VERSION_CODENAME=bookworm /etc/os-release || die "apps builds its images from the packages of Debian 12, so it runs only there"
    # shellcheck disable=SC2086 # a list of words
    need $cluster_needs faketime git haproxy mkfs.ext4 restic
    need_python
    "$venv/bin/python" -m integration.apps "$@"
}

what=${1:-default}
[ $# -eq 0 ] || shift
no_clusters=$(why_no_clusters)
case $what in
    default)
        begin_report
        set_up lint unit clusters
        together lint main_jobs # each uses about one core
        printf '%s\n' "long unit tests, 3 of 4 slow ones, and 9 of 10 seeds, slow variants and property examples (tests/support/sampling.py)" \
            "the integration tests other than the main jobs" >"$report/only-in-all"
        unit --sample
        ;;
    all)
        begin_report
        set_up lint unit clusters integration
        if can_run_clusters "all integration tests"; then
            together cluster_tests lint_and_unit_beside_clusters
        else
            lint
            unit
        fi
        ;;
    lint | unit)
        begin_report
        set_up "$what"
        "$what" "$@"
        ;;
    integration)
        need_clusters
        begin_report
        set_up clusters integration
        integration "$@"
        ;;
    bench | chaos)
        need_clusters
        install_for unit clusters integration "$what"
        # shellcheck disable=SC2086 # a list of words
        need $cluster_needs $integration_needs $extracted
        SWARMD_EXHAUSTIVE=1 "$venv/bin/python" -m "integration.$what" "$@"
        ;;
    apps | vm) "$what" "$@" ;;
    -h | --help | help) usage ;;
    *) usage >&2; exit 2 ;;
esac
