#!/bin/sh
# swarmd on this host as a service of systemd: installs, upgrades, goes back, and removes itself.
set -eu
unset PYTHONPATH # else pip and the checks of a new release would see the caller's packages

here=$(cd "$(dirname "$0")" && pwd)
root=
start=yes
purge=no
force=no
prepared=no
docker_socket=auto
kept_releases=2
answer_seconds=60

usage() {
    cat <<END_USAGE
usage: ./install.sh [install] [--force] [--prepared] [--no-start] [--docker-socket | --no-docker-socket] [--root DIR]
       ./install.sh prepare [--root DIR]
       ./install.sh rollback
       ./install.sh repair [--root DIR]
       ./install.sh uninstall [--force] [--purge] [--root DIR]
       ./install.sh status

  install    (default) Install and start this release: a Python environment under /opt/swarmd, the unit swarmd.service,
             /etc/swarmd/swarmd.yaml (unless it exists), and swarmd and swarmctl in /usr/local/bin. Run it from a newer
             release to upgrade: containers keep running, and if the new release does not respond within
             $answer_seconds seconds, the previous one is restored.
  prepare    Only build this release, for a later install --prepared. The running release is not touched.
  rollback   Return to the previous release. Refused on a manager whose swarm has enabled a feature that the previous
             release lacks, and if that release cannot encrypt all traffic as the swarm does.
  repair     Rebuild the installed release for the Python of this host, after an upgrade of the distribution.
  uninstall  Stop swarmd, remove the installed files, and revert swarmd's changes to this host. Refused while containers
             are running or the node is in a swarm; --force stops them and leaves the swarm.
             --purge also removes /etc/swarmd and /var/lib/swarmd, including all images and volumes.
  status     Show what is installed and whether it is running.

  --docker-socket      Also listen on /var/run/docker.sock, for the group docker (default unless Docker is installed).
  --no-docker-socket   Do not listen on /var/run/docker.sock. Later upgrades keep this choice.
  --force              Install on a host that fails the self-test, and so cannot serve swarm networks.
  --prepared           Use the release that prepare has built.
  --no-start           Install without starting anything.
  --root DIR           Put all files under DIR and change nothing else on this host.
END_USAGE
}

say() { printf '==> %s\n' "$*"; }
die() { printf 'install.sh: %s\n' "$*" >&2; exit 1; }

# shellcheck source=scripts/requirements.sh
. "$here/scripts/requirements.sh"
# shellcheck source=scripts/leftovers.sh
. "$here/scripts/leftovers.sh"
# shellcheck source=scripts/firewalls.sh
. "$here/scripts/firewalls.sh"

opt() { printf '%s/opt/swarmd' "$root"; }
units() { printf '%s/etc/systemd/system' "$root"; }
unit() { printf '%s/swarmd.service' "$(units)"; }
has_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ]; }
swarmctl() { env -u SWARM_HOST -u DOCKER_HOST "$(opt)/current/bin/swarmctl" "$@"; }
release_of() { readlink "$(opt)/$1" 2>/dev/null || true; }

has_docker() { [ -e "$root/usr/bin/dockerd" ] || [ -e "$root/usr/sbin/dockerd" ]; }

# Whether /var/run/docker.sock is to be swarmd's: never where Docker is installed, nor where something else has that path.
wants_docker_socket() {
    installed=$(units)/swarmd-docker.socket
    if has_docker || [ "$docker_socket" = no ]; then return 1; fi
    if [ "$docker_socket" = yes ]; then return 0; fi
    if [ -L "$installed" ]; then return 1; fi # masked, as --no-docker-socket does
    [ -e "$installed" ] || { [ -z "$root" ] && [ ! -e /run/docker.sock ]; }
}

# The units of a release. One that is older than the sockets makes its own.
install_units() {
    mkdir -p "$(units)"
    cp "$(opt)/$1/share/swarmd.service" "$(unit)"
    if [ ! -e "$(opt)/$1/share/swarmd.socket" ]; then remove_sockets; return; fi
    cp "$(opt)/$1/share/swarmd.socket" "$(units)/swarmd.socket"
    if wants_docker_socket; then
        [ -n "$root" ] || getent group docker >/dev/null || groupadd --system docker
        cp --remove-destination "$(opt)/$1/share/swarmd-docker.socket" "$(units)/swarmd-docker.socket"
    elif [ "$docker_socket" = no ]; then
        if has_systemd && [ -f "$(units)/swarmd-docker.socket" ]; then systemctl disable --quiet --now swarmd-docker.socket; fi
        ln -sfn /dev/null "$(units)/swarmd-docker.socket"
    fi
}

sockets() {
    for name in swarmd.socket swarmd-docker.socket; do
        if [ -f "$(units)/$name" ]; then echo "$name"; fi
    done
}

# The service starts its sockets itself, but systemd opens none while the service runs.
enable_sockets() {
    for name in $(sockets); do
        systemctl enable --quiet "$name"
        systemctl is-active --quiet "$name" || systemctl stop swarmd.service
    done
}

remove_sockets() {
    for name in $(sockets); do
        if has_systemd; then systemctl disable --quiet --now "$name"; fi
    done
    rm -f "$(units)/swarmd.socket" "$(units)/swarmd-docker.socket"
}

need_root() { [ "$(id -u)" -eq 0 ] || die "installing swarmd needs root: sudo ./install.sh $1"; }

# Where this node keeps its swarm's files; below --root by the settings there.
swarm_directory() (
    config=$root$config
    printf '%s%s/swarm' "$root" "$(setting data-root /var/lib/swarmd)"
)

# missing_features FILE RELEASE: the features in FILE that RELEASE lacks. Release 0.1.0 has none, and no list.
missing_features() {
    [ -e "$1" ] || return 0
    while read -r feature; do
        grep -qsxF -e "$feature" "$(opt)/$2/share/features" || printf '%s\n' "$feature"
    done <"$1" | paste -sd ' ' -
}

# Fails, and says why, if this node is a manager whose Raft log a release cannot read, or if the release would send
# encrypted traffic in clear. swarmd need not run.
can_run() {
    if [ -e "$(swarm_directory)/../agent/assignments.encrypted" ] && ! grep -qsx mesh "$(opt)/$1/share/features"; then
        cat >&2 <<END_REFUSAL
This swarm encrypts all traffic, and $1 would send this node's in clear. To run it on this host, first run
swarmctl swarm update --encrypt-traffic=false on a manager, or swarmctl swarm leave here.
END_REFUSAL
        return 1
    fi
    missing=$(missing_features "$(swarm_directory)/raft/features" "$1")
    [ -n "$missing" ] || return 0
    cat >&2 <<END_REFUSAL
This node is a manager, and its swarm has enabled features that $1 lacks: $missing.
That release cannot read the Raft log, and features cannot be disabled. To run it on this host, either
  - demote this node (swarmctl node demote $(uname -n)), wait until it is a worker, and try again; or
  - restore a snapshot that was saved before the upgrade, and lose all later changes to the swarm: on every node run
    swarmctl swarm leave --force and try again; then run swarmctl swarm snapshot restore FILE on one, and join the others.
END_REFUSAL
    return 1
}

# Says what a node of a swarm loses when it goes from the current release to this one.
warn_of_lost_features() {
    [ -e "$(swarm_directory)/node" ] || return 0
    for feature in $(missing_features "$(opt)/current/share/features" "$1"); do
        case $feature in
            volumes) lost="volumes cannot be moved to or from this node, and volume prune no longer protects those of services" ;;
            rollouts) lost="tasks on this node may run an older image that has the same tag" ;;
            jobs) lost="this node gets no tasks of replicated jobs or one-off commands" ;;
            access) lost="only admin credentials can reach the engine of this node" ;;
            backups) lost="volumes on this node are no longer backed up" ;;
            metrics) lost="this node reports no metrics and no resource usage" ;;
            outcomes) lost="failures on this node are recorded without their last log lines and healthcheck output" ;;
            routes) lost="this node serves no routes, and gets no tasks of services that have one" ;;
            standby) lost="this node keeps no standbys, and those of its own volumes are no longer updated" ;;
            protection) lost="this node serves no wildcard routes, refuses routes with forward auth, and gets no tasks that need the feature" ;;
            mesh) lost="this node does not prefer nearby tasks, and the swarm cannot encrypt all traffic" ;;
            *) lost="tasks that need it no longer run on this node" ;;
        esac
        say "warning: $1 lacks the feature $feature: $lost"
    done
}

# Creates the Python environment of the release in $directory from its share/source, which is kept for a repair.
build_environment() {
    "$(find_python)" -P -m venv "$directory"
    rm -rf "$directory/source"
    cp -r "$directory/share/source" "$directory/source" # pip writes there
    install_swarmd "$directory" "$directory/source" run
    rm -rf "$directory/source"
    "$directory/bin/python" -P -m cli.swarmd.main --version >/dev/null || die "the new release does not start"
    # The environment links to the host's python3. Another version of that finds none of these packages.
    built=$("$directory/bin/python" -I -c 'import sys; print(sys.version_info[:2])')
    advice="this host's Python has changed since swarmd was installed: run sudo /opt/swarmd/current/share/source/install.sh repair"
    for program in "$directory/bin/swarmd" "$directory/bin/swarmctl"; do
        sed -i "/^from swarmd_entry /i if __import__('sys').version_info[:2] != $built: raise SystemExit(\"$advice\")" "$program"
        # Below another root the programs are to run from where they will be.
        [ -z "$root" ] || sed -i "1s|^#!$root/|#!/|" "$program"
    done
}

build_release() {
    [ -e "$here/common/version.py" ] || die "$here has no source code: use a checkout, or swarmctl cluster upgrade"
    version=$(sed -n 's/^VERSION = "\(.*\)"$/\1/p' "$here/common/version.py")
    release=releases/$version-$(date +%Y%m%d%H%M%S)
    directory=$(opt)/$release
    say "building $directory"
    mkdir -p "$directory"
    # Nothing that runs is touched before the new release is whole.
    trap 'rm -rf "$directory"' EXIT
    # Only these: what an earlier build has left in the source's own directory must not come along.
    mkdir -p "$directory/share/source"
    for part in pyproject.toml README.md CHANGELOG.md SECURITY.md LICENSE install.sh scripts docs examples manager worker common cli; do
        cp -r "$here/$part" "$directory/share/source/"
    done
    find "$directory/share/source" -name __pycache__ -prune -exec rm -r {} +
    build_environment
    mkdir "$directory/share/doc"
    ln -s ../swarmd "$directory/share/doc/swarmd" # pip has put the manual there, in the layout that its links need
    cp "$here"/examples/host/* "$directory/share/"
    "$directory/bin/python" -I -c 'from common.features import SUPPORTED; print(*SUPPORTED, sep="\n")' >"$directory/share/features"
    can_run "$release" || die "not installed: nothing was changed"
    warn_of_lost_features "$release"
    [ -n "$root" ] || warn_of_restic
    trap - EXIT
}

warn_of_restic() {
    warning=$("$directory/bin/python" -I -c 'from common.restic.program import installer_warning as w; print(w())') ||
        warning="restic does not run, so this host cannot back up or restore volumes"
    [ -z "$warning" ] || say "warning: $warning"
}

# Whether a release was built for a Python that this host has replaced or removed.
needs_repair() {
    [ -e "$(opt)/$1/pyvenv.cfg" ] && ! "$(opt)/$1/bin/python" -I -c 'import cli.swarmd' 2>/dev/null
}

# In place, so that the release keeps its name and digest. The packages for the old Python stay: processes may use them.
repair_release() {
    directory=$(opt)/$1
    [ -d "$directory/share/source" ] ||
        die "$1 was built for another Python, and is too old to be repaired: run install.sh from the source of that release"
    need python3
    say "rebuilding $directory for $("$(find_python)" -V)"
    rm -f "$directory"/bin/python*
    build_environment
}

# Makes a release the current one, in one step of the file system.
switch_to() {
    before=$(release_of current)
    if [ -n "$before" ] && [ "$before" != "$1" ]; then
        ln -sfn "$before" "$(opt)/previous.new"
        mv -T "$(opt)/previous.new" "$(opt)/previous"
    fi
    ln -sfn "$1" "$(opt)/current.new"
    mv -T "$(opt)/current.new" "$(opt)/current"
    mkdir -p "$root/etc/swarmd" "$root/usr/local/bin"
    install_units "$1"
    [ -e "$root/etc/swarmd/swarmd.yaml" ] || cp "$(opt)/$1/share/swarmd.yaml" "$root/etc/swarmd/swarmd.yaml"
    for program in swarmd swarmctl; do
        ln -sfn "/opt/swarmd/current/bin/$program" "$root/usr/local/bin/$program"
    done
    link_for_sudo
    exempt_from_needrestart
}

# On RHEL, the secure_path of sudo lacks /usr/local/bin.
link_for_sudo() {
    if [ -e "$root/usr/bin/swarmctl" ] || [ -L "$root/usr/bin/swarmctl" ]; then return; fi
    if grep -Ehs '^[[:space:]]*Defaults.*secure_path' "$root/usr/etc/sudoers" "$root/etc/sudoers" "$root"/etc/sudoers.d/* |
        grep -qv /usr/local/bin; then
        ln -s /opt/swarmd/current/bin/swarmctl "$root/usr/bin/swarmctl" ||
            say "warning: sudo does not search /usr/local/bin: run sudo /usr/local/bin/swarmctl"
    fi
}

# Also where needrestart is not installed yet.
exempt_from_needrestart() {
    mkdir -p "$root/etc/needrestart/conf.d"
    cat >"$root/etc/needrestart/conf.d/swarmd.conf" <<'END_NEEDRESTART'
# Written by swarmd's installer. Unattended upgrades must not restart swarmd: with autolock, that locks a manager.
$nrconf{override_rc}{qr(^swarmd)} = 0;
END_NEEDRESTART
}

remove_host_settings() {
    [ "$(readlink "$root/usr/bin/swarmctl" || true)" != /opt/swarmd/current/bin/swarmctl ] || rm "$root/usr/bin/swarmctl"
    rm -f "$root/etc/needrestart/conf.d/swarmd.conf"
    rmdir "$root/etc/needrestart/conf.d" "$root/etc/needrestart" 2>/dev/null || true # unless needrestart is installed
}

# A client waits at the socket while swarmd is not running. An attempt may use all the remaining time: a host may be slow.
answers() {
    deadline=$(($(date +%s) + answer_seconds))
    left=$answer_seconds
    until timeout "$left" env -u SWARM_HOST -u DOCKER_HOST "$(opt)/current/bin/swarmctl" version >/dev/null 2>&1; do
        left=$((deadline - $(date +%s)))
        [ "$left" -gt 0 ] || return 1
        sleep 1
    done
}

restart() {
    systemctl daemon-reload
    systemctl enable --quiet swarmd.service
    enable_sockets
    systemctl restart swarmd.service && answers
}

# Releases that are neither current nor previous, and of which nothing runs: a supervisor or doorkeeper may be of an older one.
forget_old_releases() {
    for directory in $(find "$(opt)/releases" -mindepth 1 -maxdepth 1 -type d | sort -r | tail -n "+$((kept_releases + 1))"); do
        name=releases/$(basename "$directory")
        [ "$name" = "$(release_of current)" ] && continue
        [ "$name" = "$(release_of previous)" ] && continue
        if is_in_use "$directory"; then continue; fi
        rm -rf "$directory"
    done
}

without_systemd() {
    if swarmd_runs; then
        say "the previous release is still running: restart swarmd; containers keep running"
    elif command -v openrc-run >/dev/null; then
        cat <<END_OPENRC

To start it now and at each boot:
    cp /opt/swarmd/current/share/swarmd.openrc /etc/init.d/swarmd
    rc-update add swarmd default && rc-service swarmd start
END_OPENRC
    else
        cat <<END_OTHER

To start it now:            /usr/local/bin/swarmd >>/var/log/swarmd.log 2>&1 &
To start it at each boot:   have your service manager run /usr/local/bin/swarmd in the foreground, as root, and signal only
                            this process to stop it, so that containers keep running (docs/guides/install.md, "Without systemd").
END_OTHER
    fi
}

# Fails if the test cannot run. It refuses no upgrade, since the host may need no swarm networks, and no installation
# that starts nothing, which may be for an image that boots another kernel.
run_self_test() {
    outcome=0
    lacks=$(self_test "$here") || outcome=$?
    [ "$outcome" -eq 3 ] || return "$outcome"
    if [ -z "$(release_of current)" ] && [ "$force" = no ] && [ "$start" = yes ]; then
        die "this host cannot serve swarm networks: $lacks. To install anyway, use --force"
    fi
    say "warning: this host cannot serve swarm networks: $lacks"
}

check_host() {
    need_root "$what"
    if [ "$docker_socket" = yes ] && has_docker; then die "Docker is installed: /var/run/docker.sock belongs to it"; fi
    if [ "$what" = install ] && [ "$prepared" = yes ]; then return; fi
    if [ -z "$root" ]; then
        tested=yes
        run_self_test || tested=no # it may need the packages
        # shellcheck disable=SC2086 # a list of words
        need $requirements
        [ "$tested" = yes ] || run_self_test || say "warning: cannot run the self-test: $lacks"
        # Only backups need it, so a host without the package or without a mirror is still installed.
        find_installer
        [ "$installer" != apt-get ] || (apt_tries=2 && need restic) || say "continuing without restic"
        want_haproxy
        want_wireguard
        if [ -z "$(release_of current)" ]; then
            need_kernel
            ! swarmd_runs || die "a swarmd that was not installed by this script is running: stop it first (./quickstart.sh down)"
        fi
    else
        need python3
    fi
}

prepare() {
    check_host
    unused=$(release_of prepared)
    rm -f "$(opt)/prepared"
    case $unused in '' | "$(release_of current)" | "$(release_of previous)") ;; *) rm -rf "$(opt)/${unused:?}" ;; esac
    build_release
    ln -s "$release" "$(opt)/prepared"
    say "built $release; start it with: ./install.sh --prepared"
}

take_prepared() {
    release=$(release_of prepared)
    directory=$(opt)/$release
    if [ -z "$release" ] || [ ! -d "$directory" ]; then die "no release is prepared: run ./install.sh prepare"; fi
    if needs_repair "$release"; then repair_release "$release"; fi
    can_run "$release" || die "not installed: nothing was changed"
    rm "$(opt)/prepared"
}

install() {
    check_host
    was=$(release_of current)
    before_that=$(release_of previous)
    if [ "$prepared" = yes ]; then take_prepared; else build_release; fi
    switch_to "$release"
    if ! has_systemd; then
        forget_old_releases
        say "installed ${root:-on this host}; systemd is not running, so nothing was started"
        [ -n "$root" ] || without_systemd
        return
    fi
    if [ "$start" = no ]; then
        forget_old_releases
        systemctl daemon-reload
        say "installed; start it with: systemctl enable --now swarmd"
        return
    fi
    say "starting swarmd.service"
    if ! restart; then
        journalctl -u swarmd.service -n 20 --no-pager >&2 || true
        [ -n "$was" ] || die "swarmd is not responding; see journalctl -u swarmd"
        can_run "$was" || die "the new release is not responding, and $was cannot be restored; see journalctl -u swarmd"
        say "the new release is not responding: restoring $was"
        switch_to "$was"
        rm -rf "${directory:?}" "$(opt)/previous"
        [ -z "$before_that" ] || ln -sfn "$before_that" "$(opt)/previous"
        restart || die "the previous release is not responding either; see journalctl -u swarmd"
        die "not upgraded: $was is running again"
    fi
    forget_old_releases
    say "$(swarmctl version --format '{{.Server.Version}}' 2>/dev/null || echo swarmd) is listening on /run/swarmd/swarmd.sock"
    if [ -z "$was" ] || [ -e "$data/swarm/node" ]; then show_closed_ports && show_closed_route_ports; fi
    [ -n "$was" ] || cat <<END_NEXT

Next, on the first host:         swarmctl swarm init --encrypt-traffic --advertise-addr ADDRESS
On every other host:             swarmctl swarm join --token TOKEN --advertise-addr ADDRESS FIRST:2377
docs/guides/install.md shows three hosts, and how to upgrade them one by one.
To undo this:                    ./install.sh uninstall --purge
END_NEXT
}

rollback() {
    need_root rollback
    previous=$(release_of previous)
    if [ -z "$previous" ] || [ ! -x "$(opt)/$previous/bin/swarmd" ]; then die "there is no previous release to roll back to"; fi
    can_run "$previous" || die "not rolled back: nothing was changed"
    if needs_repair "$previous"; then repair_release "$previous"; fi
    warn_of_lost_features "$previous"
    say "rolling back to $previous"
    switch_to "$previous"
    if has_systemd; then restart || die "swarmd is not responding; see journalctl -u swarmd"; fi
}

repair() {
    need_root repair
    current=$(release_of current)
    [ -n "$current" ] || die "swarmd is not installed${root:+ under $root}"
    needs_repair "$current" || { say "$current works with this host's Python: nothing to repair"; return; }
    repair_release "$current"
    if has_systemd; then
        restart || die "swarmd is not responding; see journalctl -u swarmd"
    elif [ -z "$root" ]; then
        say "restart swarmd; containers keep running"
    fi
    say "repaired $current"
}

# What uninstalling would end: refused, unless --force was given.
must_be_idle() {
    [ "$force" = no ] || return 0
    [ ! -e "$data/swarm/node" ] ||
        die "this node is in a swarm: leave it first (swarmctl swarm leave), or uninstall with --force, which stops its containers"
    running=$(names_of_running)
    [ -z "$running" ] ||
        die "containers are running on this host: $running. Stop them (swarmctl stop), or uninstall with --force, which stops them"
}

names_of_running() {
    { swarmctl ps --format '{{.Names}}' 2>/dev/null || running_containers; } | tr '\n' ' ' | sed 's/ $//'
}

leave_swarm() {
    [ -e "$data/swarm/node" ] || return 0
    if has_systemd && ! swarmd_runs && systemctl start swarmd.service; then answers || true; fi # so that it can leave
    say "leaving the swarm and removing its task containers"
    swarmctl swarm leave --force ||
        say "could not leave the swarm: remove this node on a manager (swarmctl node rm --force $(uname -n))"
}

stop_containers() {
    running=$(swarmctl ps -q 2>/dev/null) || return 0 # swarmd does not answer: end_leftovers ends them
    [ -n "$running" ] || return 0
    say "stopping containers: $(names_of_running)"
    # shellcheck disable=SC2086 # a list of ids
    swarmctl stop $running >/dev/null || say "some containers did not stop and will be killed"
}

stop_service() {
    say "stopping swarmd"
    if has_systemd && [ -e "$(unit)" ]; then
        systemctl disable --quiet --now swarmd.service
    elif [ -e /etc/init.d/swarmd ] && command -v rc-service >/dev/null; then
        rc-service swarmd stop
        rc-update --quiet delete swarmd
        rm /etc/init.d/swarmd
    fi
    stop_swarmd # one that was started by hand
}

# What an uninstalled swarmd has left on this host, and data that is to go now.
has_rest() { has_leftovers || { [ "$purge" = yes ] && [ -e "$kept_data" ]; }; }

uninstall() {
    need_root uninstall
    if [ -z "$(release_of current)" ] && [ ! -e "$(unit)" ]; then
        if [ -n "$root" ] || ! has_rest; then die "swarmd is not installed${root:+ under $root}"; fi
        ! swarmd_runs || die "a swarmd that was not installed by this script is running: stop it first (./quickstart.sh down)"
        say "swarmd is no longer installed; removing its leftovers"
    fi
    if [ -z "$root" ]; then
        must_be_idle
        leave_swarm
        stop_containers
        if has_systemd; then remove_sockets; fi # else a client would start it again
        stop_service
        end_leftovers
    fi
    say "removing /opt/swarmd, swarmd.service, swarmd and swarmctl"
    remove_sockets
    rm -f "$(unit)" "$root/usr/local/bin/swarmd" "$root/usr/local/bin/swarmctl"
    [ "$(readlink "$root/usr/local/bin/docker" || true)" != swarmctl ] || rm "$root/usr/local/bin/docker" # as docs/guides/install.md makes it
    remove_host_settings
    rm -rf "$(opt)"
    if has_systemd; then systemctl daemon-reload; fi
    if [ "$purge" = yes ]; then
        say "removing /etc/swarmd and /var/lib/swarmd"
        remove_data "$root"
        rm -rf "$root/etc/swarmd"
        # swarmd itself takes them away where firewalld runs.
        rm -f "$root/etc/firewalld/zones/swarmd.xml" "$root/etc/firewalld/policies/swarmd-forwarding.xml"
    else
        if [ -z "$root" ] && [ -d "$data" ]; then : >"$kept_data"; fi
        say "kept: /etc/swarmd and $data (uninstall --purge removes them)"
    fi
}

status() {
    current=$(release_of current)
    [ -n "$current" ] || { say "swarmd is not installed${root:+ under $root}"; return; }
    say "installed: $current; previous: $(release_of previous)"
    if needs_repair "$current"; then say "it was built for another Python: run $0 repair"; fi
    if has_systemd; then systemctl --no-pager --lines 0 status swarmd.service || true; fi
}

what=install
case ${1:-} in
    install | prepare | rollback | repair | uninstall | status) what=$1; shift ;;
    -h | --help | help) usage; exit 0 ;;
esac
while [ $# -gt 0 ]; do
    case $1 in
        --root) [ $# -gt 1 ] || die "--root needs a directory"; root=${2%/}; shift ;;
        --prepared) prepared=yes ;;
        --no-start) start=no ;;
        --docker-socket) docker_socket=yes ;;
        --no-docker-socket) docker_socket=no ;;
        --purge) purge=yes ;;
        --force) force=yes ;;
        *) usage >&2; exit 2 ;;
    esac
    shift
done
case $root in '' | /*) ;; *) die "--root must be an absolute path, not $root" ;; esac
"$what"
