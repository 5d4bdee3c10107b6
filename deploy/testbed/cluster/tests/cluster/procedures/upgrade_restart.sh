# shellcheck shell=bash
# Restarts the nodes of a `dfs up` cluster with either release, for the upgrade scripts.

# restart old|new NODE...: `dfs up` starts the stopped nodes with its own program.
restart() {
    for node in "${@:2}"; do
        pid=$(cat "dfs-data/$node.pid")
        kill "$pid"
        eventually test ! -e "/proc/$pid/exe"
        "$1/dfs" -q up
        test "/proc/$(cat "dfs-data/$node.pid")/exe" -ef "$1/dfs"
    done
}
