# Users with more than 256 groups.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

cp /etc/passwd /etc/group .
echo 'many:x:61000:61000::/:/bin/false' >>passwd
for gid in {61001..61300}; do echo "g$gid:x:$gid:many"; done >>group
for file in passwd group; do mount --bind $file /etc/$file; done
dfs -q up --namenodes 1 --datanodes 1 --replication 1
dfs mkdir /denied
dfs setfacl -m g:61300:- /denied
dfs gateway --webhdfs 127.0.0.1:14000 2>logs/gateway &
list() { curl -s --noproxy '*' "http://127.0.0.1:14000/webhdfs/v1/denied?op=LISTSTATUS&user.name=$1"; }
eventually prints FileStatuses list nobody
prints AccessControlException list many

# Commands apply an ACL that denies the last group.
dfs mkdir /open
dfs chmod 777 /open
dfs -q cluster key many
cp -r dfs-data/many /run/many
chown -R many /run/many
in_groups() { (cd / && setpriv --reuid 61000 --regid 61000 --groups "$(seq -s, 61001 "$1")" dfs --cluster /run/many "${@:2}"); }
in_groups 61299 ls /denied
refused 4 'denied' in_groups 61300 ls /denied
in_groups 61300 put -r /run/many /open/copy
prints cluster.toml in_groups 61300 ls /open/copy
refused 1 'more than 1024 groups' in_groups 62025 ls /open
dfs s3 key add nobody
refused 0 'access keys stay valid' dfs cluster revoke many
