#!/bin/sh
# Runs after the files are removed. The data in /var/lib/pebbledash and its user always stay.
set -e

if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
if [ "$1" = purge ] && [ -n "$(ls -A /var/lib/pebbledash 2>/dev/null)" ]; then
	echo "pebbledash: /var/lib/pebbledash is kept, with the data in it; delete it if nobody needs it"
fi
