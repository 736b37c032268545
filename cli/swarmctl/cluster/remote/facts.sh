# shellcheck shell=sh disable=SC2154 # the variables come from the scripts below
# Prints what swarmctl needs to know about this host, as KEY=VALUE lines, and changes nothing.
# It runs after scripts/requirements.sh, leftovers.sh and firewalls.sh, so it checks what the installer checks.

die() { printf '%s\n' "$*"; exit 1; }
fact() { printf '%s=%s\n' "$1" "$2"; }

# Of the file system that has, or will have, this directory.
free_kib() {
    directory=$1
    until [ -d "$directory" ]; do directory=$(dirname "$directory"); done
    df -Pk "$directory" | awk 'NR == 2 { print $4 }'
}

# An installer that an interrupted command has started may still be running. The first run only reports it.
lock=/run/swarmd-install.lock
if [ -e "$lock" ] && ! flock -n "$lock" true; then
    [ -n "${may_wait:-}" ] || { fact installing yes; exit; }
    flock "$lock" true
fi

fact hostname "$(uname -n)"
fact system "$(uname -s)"
fact kernel "$(uname -r)"
fact ssh_address "$(printf '%s' "${SSH_CONNECTION:-}" | cut -d ' ' -f 3)"
fact has_systemd "$([ ! -d /run/systemd/system ] || echo yes)"
fact firewall "$(active_firewall)"
fact share_port "$(setting share-port 7946)"
fact free_kib_programs "$(free_kib /opt/swarmd)"
fact free_kib_data "$(free_kib "$data")"
fact data_root "$data"

# shellcheck disable=SC2218 # that of requirements.sh
usable_python=$(find_python)
find_python() { [ -n "$usable_python" ] && echo "$usable_python"; } # several checks call it
any_python=$(find_python || command -v python3)
fact python "$any_python"
if [ -n "$any_python" ]; then
    fact python_version "$("$any_python" -I -c 'import sys; print("%d.%d" % sys.version_info[:2])')"
    # shellcheck disable=SC2317,SC2329 # need_kernel calls it
    fact kernel_problem "$(find_python() { echo "$any_python"; } && need_kernel)"
fi
find_installer
fact package_manager "$installer"
fact install_command "$(install_command)"
# shellcheck disable=SC2086 # a list of words
fact missing_packages "$(for thing in $(missing_of $requirements); do package_of "$thing"; done | sort -u | xargs)"
fact missing_tools "$(missing_of flock gzip tar)"
fact has_usable_python "$usable_python"
fact has_restic "$(! has restic || echo yes)"
fact wireguard "$(if has_wireguard_module; then echo kernel; elif has wireguard-go; then echo program; fi)"
fact has_haproxy "$(! has haproxy || echo yes)"

release=$(readlink /opt/swarmd/current)
fact release "${release#releases/}"
fact digest "$(cat /opt/swarmd/current/share/digest 2>/dev/null)"
fact has_swarm_data "$([ ! -e "$data/swarm/node" ] || echo yes)"
if swarmd_runs; then
    fact daemon "$(tr '\0' ' ' <"/proc/$(cat "$run/swarmd.pid")/cmdline")"
fi
fact complete yes
