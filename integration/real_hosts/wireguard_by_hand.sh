#!/bin/sh
# Sets up VXLAN over WireGuard between the lab's hosts m1 and w1, with the tools' defaults.
# The namespaces hand1 and hand2 stand for containers: each is on a bridge, as 172.29.1.NUMBER.
set -eu
umask 077
wg genkey >/root/key1
wg genkey >/root/key2

set_up() { # HOST NUMBER PEER_NUMBER
    ip netns add "hand$2"
    ip netns add "bridge$2"
    ip -n "lab-$1" -batch - <<END
link add hand type wireguard
address add 172.29.0.$2/24 dev hand
link set hand up
link add vxhand mtu 1370 type vxlan id 1 remote 172.29.0.$3 dstport 4790
link set vxhand netns bridge$2
END
    ip netns exec "lab-$1" wg set hand listen-port 51820 private-key "/root/key$2" \
        peer "$(wg pubkey <"/root/key$3")" endpoint "10.124.0.$3:51820" allowed-ips "172.29.0.$3"
    # In a namespace of its own, the bridge does not pay for swarmd's rules.
    ip netns exec "bridge$2" sysctl -qe net.bridge.bridge-nf-call-iptables=0
    ip -n "bridge$2" -batch - <<END
link add br0 up type bridge
link add port mtu 1370 type veth peer name eth0 mtu 1370 netns hand$2
link set port master br0 up
link set vxhand master br0 up
END
    ip -n "hand$2" address add "172.29.1.$2/24" dev eth0
    ip -n "hand$2" link set eth0 up
}

set_up m1 1 2
set_up w1 2 1
