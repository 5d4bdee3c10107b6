# Machines that each have a network namespace. This script's namespace is 10.0.N.254 in the networks 0 and 1.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "${BASH_SOURCE[0]}")/sandbox.sh"
PATH=/run/program:/usr/sbin:$PATH

for network in 0 1; do
    ip link add "net$network" up type bridge
    ip address add "10.0.$network.254/24" dev "net$network"
done

# machine NUMBER NETWORK...: creates a machine with the addresses 10.0.NETWORK.NUMBER.
machine() {
    ip netns add "m$1"
    ip -n "m$1" link set lo up
    for network in "${@:2}"; do
        ip link add "m$1-$network" up master "net$network" type veth peer name "eth$network" netns "m$1"
        ip -n "m$1" address add "10.0.$network.$1/24" dev "eth$network"
        ip -n "m$1" link set "eth$network" up
    done
}

# on NUMBER COMMAND...
on() { nsenter "--net=/run/netns/m$1" "${@:2}"; }

config_of() { find dfs-data -path "*/$1/*node.toml"; }

# start NUMBER NODE
start() {
    local config
    config=$(config_of "$2")
    on "$1" dfs "$(basename "$config" .toml)" --config "$config" >>"logs/$2" 2>&1 &
}

# firewall NUMBER RULE: filters what arrives from other machines.
firewall() {
    on "$1" nft "flush ruleset; add table ip f; add chain ip f in { type filter hook input priority 0; }"
    on "$1" nft "add rule ip f in iifname != lo $2"
}
