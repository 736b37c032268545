#!/bin/bash
# As in the official image, only the web server fills an empty volume.
set -e
if [ "$1" = apache2-foreground ] && [ ! -e index.php ]; then
    # Debian's package links to files of other packages. The clients need none of those that are missing.
    find /usr/share/wordpress /var/lib/wordpress -type l ! -exec test -e {} \; -exec rm {} \;
    cp -rL /usr/share/wordpress/. /var/lib/wordpress/wp-content .
    cp /usr/src/wp-config.php .
    chown -R www-data:www-data .
fi
exec "$@"
