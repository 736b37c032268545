# shellcheck shell=sh
# Names the ports between nodes, and those of routes, that a firewall of this host does not let in. The firewall itself is not changed.
# Sourced by install.sh, which defines say.

# Prints ufw, firewalld or nothing.
active_firewall() {
    if LC_ALL=C ufw status 2>/dev/null | grep -q '^Status: active'; then
        echo ufw
    elif firewall-cmd --state >/dev/null 2>&1; then
        echo firewalld
    fi
}

# Sets $firewall and $rules; fails if there is none.
read_rules() {
    firewall=$(active_firewall)
    case $firewall in
        ufw) rules=$(ufw status) ;;
        firewalld) rules=$(firewall-cmd --list-all-zones) ;;
        *) return 1 ;;
    esac
}

show_closed_ports() {
    read_rules || return 0
    # One of them stands for all: it is the newest, and nodes join without it.
    case $rules in *7946* | *docker-swarm*) return 0 ;; esac
    say "$firewall has no rule for the ports between nodes. In a swarm of several hosts, open them on each:"
    if [ "$firewall" = ufw ]; then
        cat <<END_UFW
    ufw allow 2377,7946/tcp
    ufw allow 4789,51840,51841/udp
END_UFW
    else
        # Without a zone firewall-cmd advises to take that of the containers, where no other one has interfaces.
        cat <<END_FIREWALLD
    firewall-cmd --permanent --zone=$(firewall-cmd --get-default-zone) --add-port=2377/tcp --add-port=7946/tcp --add-port=4789/udp --add-port=51840-51841/udp
    firewall-cmd --reload
END_FIREWALLD
    fi
}

# Published ports are forwarded to containers, but these are input to the host.
show_closed_route_ports() {
    read_rules || return 0
    if echo "$rules" | grep -Eqw '80|http' && echo "$rules" | grep -Eqw '443|https'; then return; fi
    say "$firewall has no rule for ports 80 and 443. To serve routes on this host, open them:"
    if [ "$firewall" = ufw ]; then
        echo "    ufw allow 80,443/tcp"
    else
        cat <<END_FIREWALLD
    firewall-cmd --permanent --zone=$(firewall-cmd --get-default-zone) --add-service=http --add-service=https
    firewall-cmd --reload
END_FIREWALLD
    fi
}
