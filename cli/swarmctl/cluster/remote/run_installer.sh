#!/bin/sh
# usage: run_installer.sh SOURCE DIGEST prepare|activate
# Builds the release in SOURCE with its install.sh unless that has been done, and with "activate" also starts it.
# The installer writes to a file, not to ssh, so it finishes even if the connection is lost.
# This script prints only warning=TEXT, for a release that was built without the lock files.
set -eu
source=$1 digest=$2 goal=$3
log=/var/log/swarmd-install.log

installer() {
    sh "$source/install.sh" "$@" </dev/null >>"$log" 2>&1 9>&- && return
    tail -n 15 "$log" >&2
    echo "(the end of $log)" >&2
    exit 1
}

exec 9>/run/swarmd-install.lock
flock 9
if [ "$(cat /opt/swarmd/prepared/share/digest 2>/dev/null)" != "$digest" ]; then
    : >"$log"
    installer prepare
    echo "$digest" >/opt/swarmd/prepared/share/digest
fi
[ ! -e /opt/swarmd/prepared/unlocked ] || sed 's/^/warning=/' /opt/swarmd/prepared/unlocked
[ "$goal" = prepare ] || installer install --prepared
