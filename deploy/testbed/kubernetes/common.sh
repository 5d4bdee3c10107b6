# shellcheck shell=bash
# For the scripts that run inside the sandbox.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND (${BASH_SOURCE[0]}:$LINENO, called from line ${BASH_LINENO[*]})" >&2' ERR
export PATH=/opt:/tools/kubernetes/bin:/tools/containerd/usr/bin:/tools/etcd-server/usr/bin:/usr/sbin:/usr/bin

step() {
    printf '   %4d s  %s\n' "$SECONDS" "$*" >&2
}

# Repeats a command until it succeeds. Kubernetes can wait five minutes before it repeats a step.
eventually() {
    local end=$((SECONDS + 420))
    until "$@" >/tmp/last-attempt 2>&1; do
        if ((SECONDS > end)); then
            echo "timed out: $*" | cat - /tmp/last-attempt >&2
            return 1
        fi
        sleep 2
    done
}

# prints PATTERN COMMAND...: the command succeeds, and a line of its output matches.
prints() {
    local output
    output=$("${@:2}" 2>&1) && grep -Eq -- "$1" <<<"$output" && return
    echo "expected '$1' from ${*:2}, but got: ${output:0:2000}" >&2
    return 1
}

# fails_with PATTERN COMMAND...
fails_with() {
    prints "$1" not "${@:2}"
}

not() {
    ! "$@"
}
