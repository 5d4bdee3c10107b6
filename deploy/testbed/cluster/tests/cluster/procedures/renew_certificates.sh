# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster

# A datanode and a key whose certificates really expire while this runs.
lifetime=$(cat dfs-data/pki/lifetime)
echo 50s >dfs-data/pki/lifetime
follow "Add a machine"
dfs cluster key worker
end=$((SECONDS + 50))
echo "$lifetime" >dfs-data/pki/lifetime
cp -r dfs-data/worker "$SITE/worker"
mkdir "$SITE/mnt"
dfs --cluster "$SITE/worker/cluster.toml" mount "$SITE/mnt"
start_load
eventually prints 'certificate of dn5 expires in' dfs status
services=$(cat /run/services/dfs-*.pid)

follow "Renew certificates"
cmp dfs-data/worker/client.pem "$SITE/worker/client.pem"
ssh 10.0.0.5 cat /var/lib/dfs/dn5/dn5.pem | cmp - dfs-data/10.0.0.5/dn5/dn5.pem
while ((SECONDS < end + 2)); do await_load; done
prints '5/5 live' dfs status
test "$(cat /run/services/dfs-*.pid)" = "$services"
check_nothing_lost
