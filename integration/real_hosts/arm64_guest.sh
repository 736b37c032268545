#!/bin/sh
# The init process of the arm64 machine (arm64.py): starts swarmd, and a service that serves its two secrets.
set -eu
[ $$ = 1 ] || { echo "this overwrites /etc/passwd: run ./test.sh vm arm64" >&2; exit 1; }
trap 'tail -n 50 /var/log/swarmd.log || true; echo "arm64: failed"' EXIT
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONPATH=/opt/swarmd HOME=/root

mount() { /bin/busybox mount "$@"; }
swarmctl() { python3 -m cli.swarmctl.main "$@"; }
step() { echo "[$(cut -d' ' -f1 /proc/uptime) s] $*" >&2; "$@"; }

mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm
mount -t devpts pts /dev/pts
mount -t tmpfs run /run
echo root:x:0:0:root:/root:/bin/sh >/etc/passwd
echo root:x:0: >/etc/group
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
/bin/busybox hostname arm64
/sbin/modprobe -a virtio_net virtio_rng
/bin/ip link set lo up
/bin/ip link set eth0 up
/bin/ip address add 10.0.2.15/24 dev eth0

python3 -m cli.swarmd.main >/var/log/swarmd.log 2>&1 &
until [ -S /run/swarmd/swarmd.sock ]; do kill -0 $!; sleep 1; done
step swarmctl swarm init --advertise-addr 10.0.2.15 --default-addr-pool 10.128.0.0/9 >/dev/null

mkdir -p /image/bin
cp /bin/busybox /image/bin/
for program in $(/bin/busybox --list); do [ -e "/image/bin/$program" ] || ln -s busybox "/image/bin/$program"; done
/bin/busybox tar -cf /image.tar -C /image .
step swarmctl image import /image.tar busybox:1
step swarmctl image inspect --format '{{.Architecture}}' busybox:1 | grep -x arm64
for name in first second; do echo "$name-secret" | step swarmctl secret create "$name" -; done
step swarmctl service create --quiet --name web --secret first --secret second --publish 8080:80 busybox:1 \
    sh -c 'mkdir /www; { uname -m; cat /run/secrets/first /run/secrets/second; } >/www/index.html; exec httpd -f -h /www'
step swarmctl exec "$(swarmctl ps -q)" uname -m
echo "arm64: serving Linux $(uname -r), $(python3 --version)"
wait
