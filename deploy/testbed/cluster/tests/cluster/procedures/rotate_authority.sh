# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
dfs mkdir /pub
dfs put /etc/passwd /pub/file
for key in worker gateway lost; do dfs -q cluster key $key; done
dfs -q cluster key guest --read-only --subtree /pub --expires 90d
dfs -q cluster key laptop
# The holders have their own copies, which only they update.
cp -r dfs-data/{worker,gateway,lost,guest,laptop} "$SITE/"
cp -r dfs-data "$SITE/before"
scp -rp dfs-data/laptop laptop:/etc/dfs
with() { dfs --cluster "$SITE/$1/cluster.toml" "${@:2}"; }
mkdir "$SITE/mnt" "$SITE/pub"
with worker mount "$SITE/mnt"
with guest mount "$SITE/pub"
with gateway gateway --webhdfs 127.0.0.1:9870 2>"$SITE/logs/gateway" &
gateway_reads() { curl -fsSL --noproxy '*' 'http://127.0.0.1:9870/webhdfs/v1/pub/file?op=OPEN&user.name=nobody' | cmp - /etc/passwd; }
eventually gateway_reads
start_load
cp "$SITE/ledger" "$SITE/ledger.backed-up"
dfs backup create /var/backups/dfs
dfs cluster revoke lost
ssh 10.0.0.4 systemctl stop dfs-dn4
services=$(cat /run/services/dfs-*.pid)
ends=$(dfs cluster keys --all)

follow "Rotate the certificate authority" 1 1
refused 5 'not connected: dn4, laptop' dfs --json cluster rotate-ca reissue --timeout 20s
dfs namenode transfer-leader
follow "Rotate the certificate authority" 2 4
await_load
test "$(cat /run/services/dfs-*.pid)" = "$services"
test "$(dfs cluster keys --all)" = "$ends"
gateway_reads
dfs put /etc/group /pub/later
cmp "$SITE/pub/later" /etc/group
refused 4 '' with guest mkdir /new
with guest umount "$SITE/pub"

# The clients trust both authorities here, so it is the nodes that refuse them.
old_certificates_are_refused() {
    for key in laptop lost; do
        cat "$SITE/before/pki/ca.pem" dfs-data/pki/ca.pem >"$SITE/$key/ca.pem"
        with $key --json doctor >answer || true
        jq -e '[.checks[] | select(.check == "ports") | .findings[] | select(.cause | test("UnknownIssuer")) | .subjects[]]
            | length >= 7' answer || { cat answer && false; }
    done
}
follow "Rotate the certificate authority" 5
ssh laptop /run/program/dfs ls /pub
old_certificates_are_refused
for file in "$SITE"/machines/*/lib/dfs/*/[nd]n?.pem "$SITE"/{worker,gateway,guest}/client.pem; do
    eventually cmp "${file%/*}/ca.pem" dfs-data/pki/ca.pem
    openssl verify -CAfile dfs-data/pki/ca.pem "$file"
    refused 2 'verification failed' openssl verify -CAfile "$SITE/before/pki/ca.pem" "$file"
done
follow "Add a machine"
check_nothing_lost

echo "== a namenode's outdated files cannot restore a newer backup"
dfs backup create "$SITE/newer"
cp "$SITE/machines/10.0.0.1/lib/dfs/nn1/nn1.key" "$SITE/before/10.0.0.1/nn1/"
refused 1 'was retired' dfs --json backup restore "$SITE/newer" --config "$SITE/before/10.0.0.1/nn1/namenode.toml"

# This backup knows neither the rotation nor the revocation.
crash nn1 nn2 nn3
follow "Recover from the loss of all namenodes" 1 5
dfs safe-mode leave --discard-newer
dfs wait-healthy --timeout 2m
cp "$SITE/ledger.backed-up" "$SITE/ledger"
check_ledger
dfs cluster renew
cmp dfs-data/lost/client.pem "$SITE/lost/client.pem"
eventually cmp dfs-data/10.0.0.1/dn1/dn1.pem "$SITE/machines/10.0.0.1/lib/dfs/dn1/dn1.pem"
old_certificates_are_refused

rm dfs-data/pki/ca.key
follow "Replace a lost or stolen authority"
check_ledger
cp dfs-data/gateway/*.pem "$SITE/gateway/"
eventually gateway_reads
cmp dfs-data/lost/client.pem "$SITE/lost/client.pem"
