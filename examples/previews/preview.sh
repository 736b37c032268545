#!/bin/sh
# Deploys or removes the preview of a pull request, from the Dockerfile in the current directory.
#   PREVIEW_DOMAIN=preview.example.com preview.sh deploy|remove NUMBER
set -eu

usage() {
    echo "usage: preview.sh deploy|remove NUMBER" >&2
    exit 2
}

case "${2:-}" in '' | *[!0-9]*) usage ;; esac
service="preview_pr-$2"
image="preview-web:pr-$2"
services=$(swarmctl service ls --format '{{.Name}}')

exists() {
    echo "$services" | grep -qx "$service"
}

case "$1" in
deploy)
    host="pr-$2.${PREVIEW_DOMAIN:?set it to a name such as preview.example.com}"
    swarmctl build --tag "$image" .
    if exists; then
        swarmctl service update --image "$image" "$service"
    else
        swarmctl service create --name "$service" --label com.docker.stack.namespace=preview \
            --route "$host:${PREVIEW_PORT:-80}" --sleep-after 15m --update-failure-action rollback "$image"
    fi
    echo "https://$host"
    ;;
remove)
    if exists; then swarmctl service rm "$service"; fi
    ;;
*) usage ;;
esac
