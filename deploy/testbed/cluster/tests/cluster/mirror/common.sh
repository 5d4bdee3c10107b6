# Sourced by mirror.rs, with `set -e`, the clusters `east` and `west`, their mounts, and a free $port.

trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT

field() { python3 -c 'import json, sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }
status() { dfs --cluster west --json mirror status "$1" | field "$2"; }
refused() { ! "${@:2}" > said 2>&1 && grep -q -- "$1" said || { cat said >&2; false; }; }
eventually() {
    until "$@"; do ((SECONDS < 170)) && sleep 0.1 || { echo "timed out: $*" >&2; return 1; }; done
}

# metric ADDRESS NAME prints the value, or 0 if there is none.
metric() { { curl -s --noproxy '*' "http://$1/metrics" || true; } | awk -v name="$2" '$1 == name {sum += $2} END {printf "%d\n", sum}'; }
reaches() { (($(metric "127.0.0.1:$port" "$1") >= $2)); }

# compare DIRECTORY [TARGET] requires that the newest copy equals its snapshot at the source.
compare() {
    local copy
    copy=$(status "${2:-$1}" copy)
    rsync -naHAXci --delete --modify-window=-1 --exclude=/.{trash,hdfs-tokens} "$east$1/.snapshots/${copy/copy/sent}/" "$west${2:-$1}/.snapshots/$copy/" > differences
    diff /dev/null differences >&2
}
