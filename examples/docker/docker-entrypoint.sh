#!/bin/sh
# Prepares the data volume, and runs the broker as an unprivileged user. Other commands run as they are.
set -eu
user=999
home=/var/lib/rabbitmq

case "${1##*/}" in
    rabbitmq* | minibroker) ;;
    *) exec "$@" ;;
esac

if [ -L "$home/minibroker" ]; then
    if [ -d /bitnami ] && [ ! -e "$home/minibroker" ]; then  # the volume of Bitnami's image
        ln -sfn /bitnami/rabbitmq/mnesia/minibroker "$home/minibroker"
    fi
elif [ ! -e "$home/minibroker" ] && mountpoint -q "$home/mnesia"; then
    ln -s mnesia/minibroker "$home/minibroker"
elif mountpoint -q "$home/mnesia"; then
    echo "Warning: $home/minibroker is outside the volume at $home/mnesia." \
        "To store the data there, stop the broker and move that directory into the volume." >&2
fi
data=$(readlink -m "${MINIBROKER_DATA:-$home/minibroker}")
mkdir -p "$data"

if [ "$(id -u)" = 0 ]; then
    # Docker creates a missing bind mount for root. Some file systems do not support a change of owner.
    find "$home" "$data" ! -user "$user" -exec chown -h "$user" {} + || true
    exec setpriv --reuid="$user" --regid=0 --keep-groups "$@"
fi
exec "$@"
