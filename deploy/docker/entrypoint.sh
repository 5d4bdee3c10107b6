#!/bin/bash
# The entry point of the dfs image. It runs `dfs` with its arguments, except for these:
#
#   init          generate the keys and configurations of nn1 to nn3 and dn1 to dn4
#   run NAME      run that node
#   form          initialise the cluster, once
#   health PORT   succeed if the node in this container answers /healthz
set -euo pipefail

home=/var/lib/dfs
cluster=$home/admin/cluster
nodes=(nn1 nn2 nn3 dn1 dn2 dn3 dn4)

is_empty() {
    [ -z "$(find "$1" -mindepth 1 -maxdepth 1 ! -name lost+found -print -quit)" ]
}

# The containers do not exist yet, so their names do not resolve. The files are generated for
# addresses from the documentation range, which are then replaced by host names.
generate() {
    local node new=$home/admin/new
    for node in "${nodes[@]}"; do
        if ! is_empty "$home/$node"; then
            echo "the volume of $node holds a cluster, but the admin volume has no keys; restore it" >&2
            exit 1
        fi
    done
    rm -rf "$new"
    dfs -q cluster new --dir "$new" --public-http 192.0.2.{1..4} >/dev/null
    sed -E -i \
        -e 's/"192\.0\.2\.([1-3]):(8020|8030)"/"nn\1:\2"/' \
        -e 's/"192\.0\.2\.([1-4]):9866"/"dn\1:9866"/' \
        -e 's/"192\.0\.2\.[1-4]:(9890|9891)"/"0.0.0.0:\1"/' \
        "$new/cluster.toml" "$new"/192.0.2.*/*/*.toml
    mv "$new"/192.0.2.*/[nd]n[1-4] "$new"
    rm -r "$new"/192.0.2.*
    sync -f "$new"
    mv "$new" "$cluster"
}

# Gives each node whose volume has no configuration a copy of its generated directory.
init() {
    local node
    [ -d "$cluster" ] || generate
    for node in "${nodes[@]}"; do
        if [ ! -e "$home/$node/.installed" ]; then
            cp -R "$cluster/$node/." "$home/$node/"
            sync -f "$home/$node"
            touch "$home/$node/.installed"
            sync "$home/$node"
        fi
    done
}

# Namenodes that have lost their volumes need `dfs backup restore`, not a new, empty cluster.
form() {
    [ ! -e "$cluster/formed" ] || return 0
    dfs cluster form
    touch "$cluster/formed"
    sync "$cluster"
}

health() {
    local status
    exec 3<>"/dev/tcp/127.0.0.1/$1"
    printf 'GET /healthz HTTP/1.0\r\n\r\n' >&3
    read -r _ status _ <&3
    [ "$status" = 200 ]
}

case "${1:-} ${2:-}" in
    "init ") init ;;
    "form ") form ;;
    "health "?*) health "$2" ;;
    "run nn"*) exec dfs namenode --config "$home/$2/namenode.toml" ;;
    "run dn"*) exec dfs datanode --config "$home/$2/datanode.toml" ;;
    *) exec dfs "$@" ;;
esac
