# Runs the services of deploy/docker/compose.yaml without a container engine. Each gets its own network
# namespace, its volumes, and the user and environment of the image.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
docker=$CHECKOUT/deploy/docker
nodes=(nn1 nn2 nn3 dn1 dn2 dn3 dn4)

instruction() { sed -n "s/^$1 //p" "$docker/Dockerfile" | tr -d '[]"'; }
# The lines of a service, and the words of its command.
service() { awk -v name="  $1:" '/^(  )?[a-z]/ { inside = $0 == name } inside' "$docker/compose.yaml"; }
command_of() { service "$1" | sed -n 's/^    command: //p' | tr -d '[],'; }
user=$(instruction USER)
entrypoint=$(instruction ENTRYPOINT)

mount -t tmpfs -o mode=755 lib /var/lib
mount -t tmpfs -o mode=755 bin /usr/local/bin
ln -s /run/program/dfs /usr/local/bin/dfs
cp "$docker/entrypoint.sh" "$entrypoint"
# shellcheck disable=SC2013
for name in $(sed -n 's/.*for name in \(.*\); do.*/\1/p' "$docker/Dockerfile"); do
    install -d -o "${user%:*}" -g "${user#*:}" -m 700 "volumes/$name" "/var/lib/dfs/$name"
done
mount -o remount,ro /var/lib
# As with Docker's DNS, a name resolves only while its container runs.
echo '127.0.0.1 localhost' >hosts
mount --bind hosts /etc/hosts
ip link add bridge type bridge
ip link set bridge up

# connect NAME: a network namespace with an address that was not used before.
last=1
connect() {
    last=$((last + 1))
    ip netns add "$1"
    ip link add "veth$last" master bridge up type veth peer name eth0 netns "$1"
    ip -n "$1" address add "10.1.0.$last/24" dev eth0
    for link in lo eth0; do ip -n "$1" link set "$link" up; done
    echo "10.1.0.$last $1" >>hosts
}

disconnect() {
    ip netns delete "$1"
    grep -v " $1$" hosts >hosts.new
    cat hosts.new >hosts
}

# enter SERVICE NETWORK ARGUMENTS...: replaces this process by the service's entry point.
enter() {
    # shellcheck disable=SC2016
    exec ip netns exec "$2" sh -ec '
        for volume in $1; do mount --bind "volumes/${volume%:*}" "${volume#*:}"; done
        shift; cd /; exec "$@"' sh "$(service "$1" | sed -n 's/^      - //p')" \
        setpriv --reuid "${user%:*}" --regid "${user#*:}" --clear-groups --no-new-privs --bounding-set -all \
        env "$(instruction ENV)" PATH=/usr/local/bin:/usr/bin:/bin "$entrypoint" "${@:3}"
}

# shellcheck disable=SC2046
once() { (enter "$1" "${2:-tools}" $(command_of "$1")); }
cli() { (enter cli tools "$@"); }
is_healthy() {
    local kind=datanode
    [[ $1 == dn* ]] || kind=namenode
    # shellcheck disable=SC2046
    (enter "$1" "$1" $(sed -n "/^x-$kind:/,/^$/s|.*test: .CMD, $entrypoint,||p" "$docker/compose.yaml" | tr -d '],"'))
}

up() {
    once init
    pids=()
    for node in "${nodes[@]}"; do
        connect "$node"
        # shellcheck disable=SC2046
        enter "$node" "$node" $(command_of "$node") >>"logs/$node" 2>&1 &
        pids+=($!)
        eventually is_healthy "$node"
    done
    once form
}

down() {
    kill "${pids[@]}"
    for pid in "${pids[@]}"; do wait "$pid"; done
    for node in "${nodes[@]}"; do disconnect "$node"; done
}

connect tools
up
once cli
head -c 3000000 /dev/urandom >file
cli put - /file <file
cli backup create /var/lib/dfs/backups --keep 7
targets=$(grep -o '[nd]n[0-9]:[0-9]*' "$docker/prometheus.yml")
test "$(wc -w <<<"$targets")" = 7
for target in $targets; do
    prints '^dfs_' ip netns exec tools bash -c \
        "exec 3<>/dev/tcp/${target/://} && printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3 && cat <&3"
done

# Every container gets a new address.
down
up
cli wait-healthy --timeout 2m
cli cat /file | cmp - file

# The volumes of all namenodes are lost. The cluster must not form again, and a backup restores it.
down
find volumes/nn? -mindepth 1 -delete
up
eventually prints 'dfs backup restore' cli cluster form
down
find volumes/nn? -mindepth 1 -delete
once init
connect nn1
once restore nn1
disconnect nn1
up
cli safe-mode wait
cli safe-mode leave
cli cat /file | cmp - file
down

find volumes/admin -mindepth 1 -delete
refused 1 'admin volume has no keys' once init
