# shellcheck shell=bash
# The start of each script that runs in the container of boot.sh.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND (${BASH_SOURCE[0]##*/}:$LINENO)" >&2' ERR
trap 'journalctl --no-pager >/test/journal' EXIT
export COLUMNS=200

step() { echo "== $* (at $SECONDS s)"; }

# eventually COMMAND...: repeats the command until it succeeds.
eventually() {
    local end=$((SECONDS + 120))
    until "$@" >/test/eventually 2>&1; do
        if ((SECONDS > end)); then
            cat /test/eventually >&2
            echo "timed out: $*" >&2
            return 1
        fi
        sleep 0.5
    done
}
