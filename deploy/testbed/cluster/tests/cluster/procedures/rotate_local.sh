# shellcheck shell=bash source=sandbox.sh
# In a local cluster, the certificates never expire, and the command edits the files that the nodes use.
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH
dfs up --namenodes 1 --datanodes 1 --replication 1 --groups 2
dfs junction add /team --group 1
for key in away lost; do dfs cluster key $key; done
dfs cluster revoke lost
cp dfs-data/pki/ca.pem old.pem
rotate() { dfs --json cluster rotate-ca "$@"; }

for step in reissue finish; do refused 2 'rotate-ca begin' rotate $step; done
rotate begin
rotate begin
dfs up
prints '"name":"nn1-g1"' rotate status
refused 2 'rotate-ca reissue' rotate finish
refused 2 'no valid key' rotate reissue --without typo
refused 5 'not connected: .*away' rotate reissue --timeout 1s
dfs --cluster dfs-data/away ls /
rotate reissue
refused 2 'rotate-ca finish' rotate begin
rotate finish --without away
rotate finish

dfs --cluster dfs-data/away put old.pem /team/file
prints 'retired authority' dfs --json --cluster dfs-data/lost ls /
openssl verify -CAfile dfs-data/pki/ca.pem dfs-data/{nn1/nn1,nn1-g1/nn1-g1,dn1/dn1,pki/admin}.pem
refused 2 'verification failed' openssl verify -CAfile old.pem dfs-data/nn1/nn1.pem
dfs down
dfs up
dfs cat /team/file | cmp - old.pem
prints '"next_step":"reissue"' rotate begin
