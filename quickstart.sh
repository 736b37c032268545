#!/bin/sh
# A one-node swarm on this host with an example service, and its complete removal.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
venv=$here/.venv
log=/var/log/swarmd.log
port=8080
route=hello.localhost
replicas=3
other_data_path_port=4790 # where Docker's own swarm has 4789
wait_seconds=60

usage() {
    cat <<END
usage: ./quickstart.sh [up | down | status]

  up      (default) Install missing requirements, start swarmd, and deploy examples/hello on port $port,
          and at https://$route if ports 80 and 443 are free
  down    Stop swarmd and remove everything that "up" created, and all containers, images and volumes added since.
          Packages and $venv are kept
  status  Show what is running
END
}

say() { printf '==> %s\n' "$*"; }
die() { printf 'quickstart: %s\n' "$*" >&2; exit 1; }

# shellcheck source=scripts/requirements.sh
. "$here/scripts/requirements.sh"
# shellcheck source=scripts/leftovers.sh
. "$here/scripts/leftovers.sh"

swarmctl() { env -u SWARM_HOST -u DOCKER_HOST "$venv/bin/swarmctl" "$@"; }

as_root() {
    [ "$(id -u)" -eq 0 ] && return
    command -v sudo >/dev/null || die "run it as root (sudo is not installed)"
    say "swarmd needs root to create namespaces, mounts and firewall rules: running sudo"
    exec sudo -- "$here/quickstart.sh" "$@"
}

# That one is no demo: its settings, data and containers are not ours to use or to remove.
must_not_be_installed() {
    if [ -e /opt/swarmd/current ] || [ -e /etc/systemd/system/swarmd.service ]; then
        die "swarmd is installed on this host by install.sh; nothing was changed. $1"
    fi
    [ ! -e "$kept_data" ] ||
        die "$data contains data from an earlier installation; nothing was changed. To remove it: sudo ./install.sh uninstall --purge"
}

start_swarmd() {
    if swarmd_runs; then say "swarmd is already running (pid $(cat "$run/swarmd.pid"))"; return; fi
    say "starting swarmd; its log is $log"
    (umask 027 && : >>"$log")
    setsid "$venv/bin/swarmd" >>"$log" 2>&1 </dev/null &
    left=100
    until swarmctl version >/dev/null 2>&1; do
        left=$((left - 1))
        [ "$left" -gt 0 ] || { tail -n 20 "$log" >&2; die "swarmd did not come up; see $log"; }
        sleep 0.1
    done
}

init_swarm() {
    [ "$(swarmctl info --format '{{.Swarm.LocalNodeState}}')" = active ] && return
    say "initializing a single-node swarm"
    swarmctl swarm init --advertise-addr 127.0.0.1 && return
    say "trying another port for overlay networks: $other_data_path_port"
    swarmctl swarm init --advertise-addr 127.0.0.1 --data-path-port "$other_data_path_port"
}

import_images() {
    for version in 1 2; do
        [ -n "$(swarmctl image ls -q "hello:$version")" ] && continue
        say "building the image hello:$version from busybox"
        "$here/examples/hello/build.sh" | swarmctl image import \
            --change 'CMD ["/serve"]' --change "ENV VERSION=$version" \
            --change 'HEALTHCHECK --interval=1s --timeout=2s --start-interval=200ms --start-period=5s CMD wget -q -O /dev/null http://127.0.0.1/' \
            - "hello:$version" >/dev/null
    done
}

# As swarmd binds them: on all addresses of both families.
are_route_ports_free() {
    "$venv/bin/python" -c '
import socket
both = socket.has_dualstack_ipv6()
for port in (80, 443):
    socket.create_server(("", port), family=socket.AF_INET6 if both else socket.AF_INET, dualstack_ipv6=both).close()
' 2>/dev/null
}

deploy() {
    [ -n "$(swarmctl service ls -q --filter name=hello)" ] && { say "the service hello already exists"; return; }
    say "deploying hello: $replicas replicas on port $port"
    set --
    if ! are_route_ports_free; then
        say "port 80 or 443 is in use, so hello gets no route"
    elif has_usable_haproxy; then
        set -- --route "$route:80"
    fi
    swarmctl service create --detach --name hello --replicas "$replicas" --publish "$port:80" "$@" \
        --env 'REPLICA={{.Task.Slot}}' --update-order start-first --update-failure-action rollback \
        --no-resolve-image hello:1 >/dev/null    # it is in no registry
}

wait_for_replicas() {
    began=$(date +%s)
    while :; do
        state=$(swarmctl service ls --filter name=hello --format '{{.Replicas}}')
        running=${state%%/*}
        wanted=${state##*/}
        wanted=${wanted%% *}
        bar=$(printf '%*s' $((30 * running / (wanted > 0 ? wanted : 1))) '' | tr ' ' '#')
        if [ -t 1 ]; then printf '\r    [%-30s] %s running' "$bar" "$state"; fi
        if [ "$running" = "$wanted" ] && [ "$wanted" -gt 0 ]; then break; fi
        if [ $(($(date +%s) - began)) -ge "$wait_seconds" ]; then
            printf '\n'
            swarmctl service ps --no-trunc hello >&2
            die "only $state replicas are running after $wait_seconds seconds"
        fi
        sleep 0.2
    done
    if [ -t 1 ]; then printf '\n'; else printf '    [%-30s] %s running\n' "$bar" "$state"; fi
}

fetch() {
    "$venv/bin/python" -c 'import sys, urllib.request as u; print(u.urlopen(sys.argv[1], timeout=5).read().decode().strip())' "$1"
}

fetch_pages() {
    say "requesting http://localhost:$port until every replica has responded"
    seen=
    count=0
    tries=200
    while [ "$count" -lt "$wanted" ]; do
        tries=$((tries - 1))
        [ "$tries" -gt 0 ] || die "only $count of $wanted replicas responded on port $port"
        page=$(fetch "http://127.0.0.1:$port/") || die "port $port is not responding"
        case "$seen" in *"$page"*) continue ;; esac
        seen="$seen|$page"
        count=$((count + 1))
        printf '    %s\n' "$page"
    done
}

# Sets $route_step if the route responds. Its certificate is from the swarm's local CA, which this host does not trust.
fetch_route() {
    route_step=
    case $(swarmctl service inspect --format '{{json .Spec.Labels}}' hello) in *"$route:80"*) ;; *) return 0 ;; esac
    say "requesting https://$route"
    left=20
    until page=$("$venv/bin/python" -c '
import socket, ssl, sys
from http.client import HTTPConnection
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
client = HTTPConnection(sys.argv[1])
client.sock = context.wrap_socket(socket.create_connection(("127.0.0.1", 443), 2), server_hostname=sys.argv[1])
client.request("GET", "/")
response = client.getresponse()
print(response.read().decode().strip())
sys.exit(response.status != 200)' "$route" 2>/dev/null); do
        left=$((left - 1))
        [ "$left" -gt 0 ] || { say "warning: the route is not responding; see swarmctl status"; return; }
        sleep 0.5
    done
    printf '    %s\n' "$page"
    route_step="
    curl --insecure https://$route"
}

up() {
    must_not_be_installed "Use it: swarmctl service create …; or remove it first: sudo ./install.sh uninstall"
    # shellcheck disable=SC2086 # a list of words
    need $requirements busybox
    want_haproxy
    need_kernel
    lacks=$(self_test "$here") || say "warning: the self-test failed: $lacks"
    need_checkout "$venv" "$here" run
    start_swarmd
    init_swarm
    import_images
    deploy
    wait_for_replicas
    fetch_pages
    fetch_route
    cat <<END

It works. Next steps:

    export PATH=$venv/bin:\$PATH
    curl localhost:$port$route_step
    swarmctl dashboard
    swarmctl service ls
    swarmctl service ps hello
    swarmctl service scale hello=5
    swarmctl service update --image hello:2 --update-parallelism 1 hello
    swarmctl service logs hello

Run images from a registry:

    swarmctl run --rm -it alpine
    swarmctl service create --name web --replicas 2 --publish 8081:80 nginx

The docker CLI works on the same socket: DOCKER_HOST=unix://$run/swarmd.sock docker service ls

What this changed: a bridge swarmd0, one nftables table swarmd, a few sysctls (previous values saved in $data),
the directories $data and $run, cgroups under /swarmd, and the log $log.${route_step:+
HAProxy listens on ports 80 and 443.}
To stop and undo all of it:  ./quickstart.sh down
END
}

down() {
    must_not_be_installed "To remove it: sudo ./install.sh uninstall"
    if [ ! -d "$data" ] && ! swarmd_runs && ! has_leftovers; then say "nothing to undo"; return; fi
    if [ -d "$data" ] || swarmd_runs; then
        if swarmd_runs || { [ -x "$venv/bin/swarmd" ] && (start_swarmd); }; then
            remove_containers
        else
            say "swarmd does not start: killing its containers directly"
        fi
        say "stopping swarmd, which removes its bridge and firewall table and restores the sysctls"
        stop_swarmd
    fi
    end_leftovers
    remove_data ""
    rm -f "$log"
    say "removed everything except packages and $venv (remove it with rm -r)"
}

remove_containers() {
    if [ "$(swarmctl info --format '{{.Swarm.LocalNodeState}}')" != inactive ]; then
        say "leaving the swarm and stopping its containers"
        swarmctl swarm leave --force || say "could not leave the swarm: its containers will be killed directly"
    fi
    others=$(swarmctl ps --all --format '{{.Names}}')
    [ -n "$others" ] || return 0
    say "removing standalone containers: $(echo "$others" | tr '\n' ' ')"
    # shellcheck disable=SC2086 # a list of names
    swarmctl rm --force --volumes $others >/dev/null || say "some containers could not be removed and will be killed directly"
}

status() {
    if swarmd_runs; then
        swarmctl service ls
        swarmctl service ps hello
    else
        say "swarmd is not running"
    fi
}

case ${1:-up} in
    up) as_root "$@"; up ;;
    down) as_root "$@"; down ;;
    status) as_root "$@"; status ;;
    -h | --help | help) usage ;;
    *) usage >&2; exit 2 ;;
esac
