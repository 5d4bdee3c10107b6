# An HDFS user with more groups than a request can carry.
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
prints 'more than 256 groups' list many
dfs config set hdfs-strict-users off
eventually prints FileStatuses list many
