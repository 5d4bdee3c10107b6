# The nodes of two metadata groups use network 0, and a client is only in network 1.
# shellcheck shell=bash source=wired.sh
. "$(dirname "$0")/wired.sh"

machine 1 0 1
machine 9 1
dfs -q cluster new 10.0.0.1 --replication 1
datanode=$(config_of dn1)
for entry in 'x HOST:PORT' '0.0.0.0:1 cannot connect' '10.0.1.1:9866 wildcard'; do
    sed "1i also_advertise = [\"${entry%% *}\"]" "$datanode" >"$datanode.bad"
    prints "${entry#* }" on 1 timeout 20 dfs datanode --config "$datanode.bad"
done
sed -i '1i advertise = "10.0.0.1:9866"' "$datanode"
start_in_both() {
    sed -Ei 's/^listen = .*:([0-9]+)"/listen = "0.0.0.0:\1"\nalso_advertise = ["10.0.1.1:\1"]/' "$(config_of "$1")"
    start 1 "$1"
}
start_in_both nn1
start_in_both dn1
dfs cluster form
dfs -q cluster add --group 10.0.0.1
start_in_both nn1-g1
dfs group add 1
dfs junction add /second --group 1

# join_from MACHINE DIRECTORY ARGUMENT...: uses the token of `dfs cluster invite ARGUMENT...`.
join_from() {
    dfs cluster invite --listen 10.0.1.254:0 "${@:3}" >invited 2>&1 &
    eventually grep -q '^Waiting at' invited
    on "$1" dfs join "$(sed -n 's/^  Enter this token: //p' invited)" --no-service --dir "$2" || kill $!
    wait $! && rm invited
}
join_from 9 outside --client far
echo '# edited' >>outside/cluster.toml
join_from 9 outside --client far
grep -q '# edited' outside/cluster.toml
outside() { on 9 dfs --cluster outside/cluster.toml "$@"; }
head -c 3000000 /dev/urandom >file
for path in /file /second/file; do
    eventually outside put file $path
    outside cat $path | cmp - file
done
prints 'all 2 nodes respond' outside doctor
# The datanode answers only at an address that it does not advertise.
ip -n m1 address add 10.0.1.11/24 dev eth1
sed 's/10.0.[01].1:9866/10.0.1.11:9866/' outside/cluster.toml >outside/third.toml
firewall 9 'ip saddr 10.0.1.1 udp sport 9866 drop'
prints 'UDP 10.0.0.1:9866' on 9 dfs --cluster outside/third.toml doctor
dfs -q cluster add 10.0.0.2 >/dev/null
sed -i 's/^listen = .*/listen = "0.0.0.0:9866"\nadvertise = "10.0.0.2:9866"/' "$(config_of dn2)"
prints 'does not have the address 10.0.0.2' join_from 9 nodes 10.0.0.2

firewall 9 'udp sport 9866 drop'
outside cat /file >/dev/null &
eventually prints 'clients on 10.0.1.9 could not reach dn1 at UDP 10.0.0.1:9866' dfs status
dfs cat /file | cmp - file
firewall 9 'meta l4proto udp drop'
refused 5 'dfs doctor.*UDP' outside status
