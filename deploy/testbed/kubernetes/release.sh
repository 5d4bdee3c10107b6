# shellcheck shell=bash
# Ways to reach the release `dfs`, its processes, and the pods that use it.

version=$(dfs --version | cut -d ' ' -f 2)
image=localhost/dfs:$version
settings=(--values /deploy/values.yaml --set "image=$image")

own() {
    kubectl --namespace dfs "$@"
}

admin() {
    own exec -i deploy/dfs-admin -- "$@"
}

# inside POD SCRIPT
inside() {
    kubectl exec -i "$1" -- sh -ec "$2"
}

upgrade() {
    helm upgrade dfs /deploy/helm --namespace dfs --reset-then-reuse-values --values dfs-keys/keys.json "$@"
}

healthy() {
    eventually admin dfs wait-healthy --under-load --timeout 30s
}

# part COMPONENT: the flag that selects its pods.
part() {
    echo "--selector=app.kubernetes.io/component=$1"
}

# pids PATTERN: the sandbox's dfs processes with these arguments.
pids() {
    pgrep -f "^dfs $1"
}

worker() {
    pids '.* --worker '
}

# The only mount has another worker than this one.
worker_is_not() {
    local now
    now=$(worker) && [[ $now =~ ^[0-9]+$ && $now != "$1" ]]
}
