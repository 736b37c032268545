#!/bin/sh
# Prints what programs can leave on a host, a line each: compare it before and after.
set -eu
each() { sed "s|^|$1 |" | sort -u; }
ps -e -o ppid=,comm= | awk '$1 != 2 && $2 !~ /^(ps|awk|sed|sort|sh|bash|timeout|sshd|kthreadd|systemd-.*|\((sd-pam|udev-worker)\))$/ { print $2 }' | each process
awk '{ print $5 }' /proc/self/mountinfo | grep -v -e ^/run/user/ -e ^/mnt | each mount
ip -o link | awk -F': ' '{ print $2 }' | each link
ip route | each route
if command -v nft >/dev/null; then nft list ruleset | each nftables; fi
find /sys/fs/cgroup -type d | grep -v -e /user.slice -e /system.slice/ -e /init.scope | each cgroup
systemctl list-unit-files --no-legend --no-pager 'swarm*' 'docker*' | each unit
sysctl net.ipv4.ip_forward net.ipv4.conf.all net.ipv4.conf.default net.ipv6.conf.all 2>/dev/null | each sysctl
find / /run -xdev \( -name '*swarm*' -o -name 'docker.sock' \) ! -path '/root/*' ! -path '*.service.d*' | each file
each apparmor </sys/kernel/security/apparmor/profiles
