#!/bin/sh
# The server accepts connections only after InnoDB's recovery, so this covers --connect and --innodb_initialized.
exec mariadb-admin ping
