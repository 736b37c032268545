#!/bin/sh
# In the machine of observing.py: a file system on each kind of device that change tracking accepts, and on two others.
set -eu
[ -e /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_multipath ] || { echo "this erases disks: run ./test.sh vm observing" >&2; exit 1; }
nvme=$(realpath /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_nvme)
sectors=1048576

create() {
    case $1 in
        ext4) mkfs.ext4 -q -b4096 -Elazy_itable_init=0,lazy_journal_init=0 "$2" ;;
        xfs) mkfs.xfs -q "$2" ;;
    esac
    mount --mkdir "$2" "/srv/$3"
}

# Without their units and udev rules, which would only take time.
for package in /mnt/storage/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -x -C / --keep-directory-symlink --exclude=udev --exclude=systemd --exclude=share
done
echo 'activation { udev_sync = 0 udev_rules = 0 monitoring = 0 }' >/etc/lvm/lvm.conf
modprobe -a dm-crypt dm-mirror dm-snapshot raid0 raid1
# udev would remove partitions that are in no table.
systemctl stop systemd-udevd-control.socket systemd-udevd-kernel.socket systemd-udevd
export DM_DISABLE_UDEV=1 MDADM_NO_UDEV=1
for disk in /dev/vdc /dev/sda "$nvme"; do
    for number in 1 2 3 4 5; do
        addpart "$disk" $number $((number * 2 * sectors)) $((number == 2 ? 2 * sectors : sectors))
    done
done

create ext4 /dev/vdc1 traced/virtio
create xfs /dev/sda1 traced/scsi
create ext4 "${nvme}p1" traced/nvme

vgcreate -q test /dev/vdc2 /dev/sda2
lvcreate -qy -L256m -n linear test /dev/vdc2
lvcreate -qy -L512m -n striped --stripes 2 test
create ext4 /dev/test/linear traced/lvm
create xfs /dev/test/striped traced/lvm-striped

head -c32 /dev/urandom >/run/luks.key
cryptsetup -q luksFormat --pbkdf pbkdf2 --pbkdf-force-iterations 1000 "${nvme}p2" /run/luks.key
cryptsetup open --key-file /run/luks.key "${nvme}p2" luks
create ext4 /dev/mapper/luks traced/luks

mdadm -q --create /dev/md1 --run --level 1 -n2 --assume-clean --bitmap internal /dev/vdc3 /dev/sda3
create ext4 /dev/md1 traced/raid1
mdadm -q --create /dev/md2 --run --level 1 -n2 --assume-clean /dev/vdc4 /dev/sda4
vgcreate -q mirrored /dev/md2
lvcreate -qy -L400m -n linear mirrored
create xfs /dev/mirrored/linear traced/lvm-on-raid1

mdadm -q --create /dev/md0 --run --level 0 -n2 /dev/vdc5 /dev/sda5
create ext4 /dev/md0 refused/raid0
create ext4 /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_multipath refused/multipath
