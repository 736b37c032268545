# shellcheck shell=sh
# What swarmd has made on this host, found and taken away without swarmd, which may be gone or not start any more.
# Sourced by install.sh and quickstart.sh, which define say and die.

config=/etc/swarmd/swarmd.yaml
alias_of_links="swarmd bridge"
end_seconds=20
stop_seconds=40 # more than the 30 that swarmd takes at most

# setting NAME DEFAULT: a setting of the configuration file.
setting() {
    value=$(sed -n "s/^$1:[[:space:]]*\([^[:space:]#]*\).*/\1/p" "$config" 2>/dev/null | tr -d "\"'" | tail -n 1)
    printf '%s' "${value:-$2}"
}

data=$(setting data-root /var/lib/swarmd)
run=$(setting exec-root /run/swarmd)
cgroup=$(setting cgroup-parent /swarmd)

swarmd_runs() { [ -f "$run/swarmd.pid" ] && kill -0 "$(cat "$run/swarmd.pid")" 2>/dev/null; }

# Containers run on.
stop_swarmd() {
    swarmd_runs || return 0
    pid=$(cat "$run/swarmd.pid")
    kill -TERM "$pid"
    left=$((stop_seconds * 10))
    while kill -0 "$pid" 2>/dev/null; do
        left=$((left - 1))
        [ "$left" -gt 0 ] || die "swarmd (pid $pid) did not stop; see its log"
        sleep 0.1
    done
}

# Whether a process was started with a file of this directory.
is_in_use() {
    case $(cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\0' '\n') in *"$1/"*) return 0 ;; esac
    grep -qsF "$1/" /proc/[0-9]*/maps
}

# The directories of the containers' control groups: one with cgroup v2, one for each controller with v1.
control_groups() {
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then set -- "/sys/fs/cgroup$cgroup"; else set -- /sys/fs/cgroup/*"$cgroup"; fi
    for directory in "$@"; do
        [ ! -d "$directory" ] || echo "$directory"
    done
}

# The ids of containers that run, shortened as docker ps has them.
running_containers() {
    for directory in $(control_groups); do
        for group in "$directory"/*/; do
            [ -z "$(find "$group" -name cgroup.procs -exec cat {} + 2>/dev/null)" ] || basename "$group" | cut -c 1-12
        done
    done | sort -u
}

# Processes of containers, and those that outlive swarmd: supervisor, userland proxy, wireguard-go, swarmd's own HAProxy.
leftover_processes() {
    for directory in $(control_groups); do
        find "$directory" -name cgroup.procs -exec cat {} + 2>/dev/null || true # a group that has just gone
    done
    for process in /proc/[0-9]*; do
        { read -r name <"$process/comm"; } 2>/dev/null || continue # it has just ended
        case $name in swarmd* | python* | wireguard-go | haproxy) ;; *) continue ;; esac
        words=$({ tr '\0' ' ' <"$process/cmdline"; } 2>/dev/null) || continue
        case $words in
            *"main.py $run "* | *"haproxy -D -C $run/router "* | *"wireguard-go "*"$(wireguard_name)"*) basename "$process" ;;
        esac
    done
}

# How this swarmd's WireGuard devices begin.
wireguard_name() { printf 'swg%s' "$(printf '%s' "$run" | sha256sum | cut -c 1-8)"; }

# Below directories of swarmd's own: what its settings name may hold mounts of others, too.
leftover_mounts() {
    while read -r _ place _; do
        case $place in
            "$run"/netns/* | "$run"/networks/* | "$run"/crypt | "$run"/merged* | "$run"/etc/* | "$run"/oci/* | \
                "$data"/containers/* | "$data"/images/* | "$data"/volumes/*) printf '%b\n' "$place" ;;
        esac
    done </proc/self/mounts | sort -r
}

leftover_links() {
    for file in /sys/class/net/*/ifalias; do
        read -r alias 2>/dev/null <"$file" || continue
        case $alias in "$alias_of_links" | "$alias_of_links "*) basename "$(dirname "$file")" ;; esac
    done
}

leftover_tables() { nft list tables 2>/dev/null | sed -n 's/^table \([a-z0-9]* swarmd\(-.*\)\{0,1\}\)$/\1/p'; }

# Of a swarmd that install.sh has removed: its data may be wanted again.
# shellcheck disable=SC2034 # for those who source this
kept_data=$data/kept-by-uninstall

has_leftovers() {
    [ -n "$(leftover_processes)$(leftover_mounts)$(leftover_links)$(leftover_tables)$(control_groups)" ]
}

# Leaves of swarmd nothing on the host but its files. swarmd itself must not run.
end_leftovers() {
    if has_leftovers; then say "removing leftovers: processes, mounts, links, firewall rules, cgroups"; fi
    _end_processes
    leftover_mounts | while read -r place; do umount -l "$place"; done
    for link in $(leftover_links); do
        for port in "/sys/class/net/$link/brif"/*; do
            [ ! -e "$port" ] || _delete_link "$(basename "$port")"
        done
        _delete_link "$link"
    done
    leftover_tables | while read -r table; do
        # shellcheck disable=SC2086 # family and name
        nft delete table $table
    done
    _restore_sysctls
    for directory in $(control_groups); do
        find "$directory" -depth -type d -exec rmdir {} +
    done
    _unload_apparmor_profile
    # Trace instances of a killed swarmd. The kernel refuses to remove one that is in use, and may have no tracefs.
    unshare --mount sh -c 'mount -t tracefs tracefs /sys/kernel/tracing; rmdir /sys/kernel/tracing/instances/swarmd-*' 2>/dev/null || true
    ! has_leftovers || die "could not remove: $(leftover_processes) $(leftover_mounts) $(leftover_links) $(leftover_tables)"
}

# remove_data ROOT: what swarmd keeps below the directories that it has by default, and nothing that is mounted there.
remove_data() {
    ! grep -q " $1/var/lib/swarmd/" /proc/self/mounts || die "a file system is mounted under $1/var/lib/swarmd: unmount it first"
    rm -rf "$1/var/lib/swarmd" "$1/run/swarmd"
    # A directory that the administrator has chosen may hold more than swarmd's files.
    if [ -z "$1" ] && [ -d "$data" ]; then say "kept: $data, the configured data-root; remove it manually"; fi
}

# One end of a veth pair goes with the network namespace of the other, which the kernel takes away a little later than the
# last process in it.
_delete_link() {
    said=$(ip link delete "$1" 2>&1) || [ ! -e "/sys/class/net/$1" ] || die "cannot delete the link $1: $said"
}

_end_processes() {
    for directory in $(control_groups); do # a paused process of cgroup v1 does not even heed SIGKILL
        find "$directory" -name freezer.state -exec sh -c 'for file; do echo THAWED >"$file"; done' sh {} + 2>/dev/null || true
    done
    left=$((end_seconds * 10))
    while found=$(leftover_processes) && [ -n "$found" ]; do
        left=$((left - 1))
        [ "$left" -gt 0 ] || die "these processes did not exit: $(echo "$found" | tr '\n' ' ')"
        # shellcheck disable=SC2086 # a list of words
        kill -KILL $found 2>/dev/null || true # one may have ended by itself
        sleep 0.1
    done
}

_unload_apparmor_profile() {
    security=/sys/kernel/security/apparmor
    ! grep -qs '^swarmd-default ' $security/profiles || printf swarmd-default >$security/.remove
}

# Puts back what swarmd has recorded of the host's settings since it was booted; what holds for all interfaces goes first.
_restore_sysctls() {
    boot=$(cat /proc/sys/kernel/random/boot_id)
    for record in "$data"/network/sysctls*.json; do
        [ -e "$record" ] || continue
        if grep -qF "$boot" "$record"; then
            sed -n 's/^ *"\(net\/[^"]*\)": "\(.*\)",\{0,1\}$/\1 \2/p' "$record" |
                sed -e 's/^\(net\/ipv4\/ip_forward\|net\/ipv6\/conf\/all\/forwarding\) /0 &/;t' -e 's/^/1 /' | sort -s -k 1,1 |
                while read -r _ name value; do
                    [ ! -e "/proc/sys/$name" ] || echo "$value" >"/proc/sys/$name"
                done
        fi
        rm -f "$record"
    done
}
