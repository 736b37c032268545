# shellcheck shell=sh
# Prints what swarmctl needs to know before it reboots this host, as KEY=VALUE lines, and changes nothing.

# Prints yes, no, or why the host cannot tell.
is_required() {
    if [ -e /run/reboot-required ] || [ -e /run/reboot-needed ]; then
        echo yes
    elif [ -e /etc/debian_version ]; then
        # Without unattended-upgrades, Debian creates no such file for a new kernel.
        running=$(uname -r)
        flavour=$(echo "$running" | sed -E 's/^[^-]*(-[0-9][^-]*)*//')
        newest=$(printf '%s\n' /boot/vmlinu[xz]-* | sed 's|^/boot/vmlinu.-||' | grep -E -e "^[0-9][^-]*(-[0-9][^-]*)*$flavour\$" | sort -V | tail -n 1)
        if [ "${newest:-$running}" = "$running" ]; then echo no; else echo yes; fi
    elif command -v dnf >/dev/null; then
        # Its exit code is 1 for an error too.
        output=$(LC_ALL=C dnf --disablerepo='*' needs-restarting -r 2>&1) && echo no && return
        case $output in
        *"Reboot is required"*) echo yes ;;
        *) echo "dnf needs-restarting, which is in dnf-plugins-core, failed: $(echo "$output" | tail -n 1)" ;;
        esac
    else
        echo "only Debian, Ubuntu and distributions with dnf are supported"
    fi
}

echo "id=$(cat /proc/sys/kernel/random/boot_id)"
echo "uptime=$(cut -d . -f 1 /proc/uptime)"
! systemctl is-enabled --quiet swarmd.service || echo starts_swarmd=yes
[ -z "${if_required:-}" ] || echo "required=$(is_required)"
