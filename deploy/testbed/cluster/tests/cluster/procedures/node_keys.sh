# shellcheck shell=bash
# Checks whether a site accepts a node's key. The directory `laptop` must hold a client's files.

# keep MACHINE NODE COPY: copies a node's key into a client's directory.
keep() {
    cp -r laptop "$3"
    for kind in pem key; do cp "$SITE/machines/$1/lib/dfs/$2/$2.$kind" "$3/client.$kind"; done
}
# says COPY PATTERN COMMAND...: the command logs the pattern. It may keep retrying, so it is stopped then.
says() {
    : >said
    dfs --log debug --cluster "$1/cluster.toml" "${@:3}" >>said 2>&1 &
    eventually grep -E 'has disabled this key|does not allow' said
    kill $! 2>/dev/null || true
    wait $! || true
    grep -q "$2" said
}
is_disabled() { says "$1" 'has disabled this key of node' ls /; }
# The namenode accepts the connection, and then refuses the request because of the key's role.
is_enabled() { says "$1" 'does not allow' ls /; }
