# A user removes files through mounts that begin below a closed directory, as those of Kubernetes volumes do.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2
dfs trash keep 1d --min-age 0
dfs mkdir -p /open /closed/plain
for path in /closed/{junction,plain/inner}; do dfs junction add "$path" --group 1; done
dfs chmod -R 777 /open /closed
dfs chmod 750 /closed
mkdir pod

# remove TOP PATH: like many pods, the user has root's group while it uses the mount.
remove() {
    dfs mount -o "subdir=$1" pod
    env -C pod setpriv --reuid 1000 sh -ec "echo secret >$2; sync $2; rm $2"
    dfs umount pod
}
remove /open reachable
remove /closed/plain first
remove /closed/plain inner/second
remove /closed/junction third

dfs ls /.trash/1000 | grep reachable
dfs ls /.trash/restricted | grep first
[ "$(dfs --cluster dfs-data/group1.toml ls /.trash)" = restricted ]
for path in /closed/{plain/first,plain/inner/second,junction/third}; do
    dfs trash restore "$path"
    [ "$(dfs cat "$path")" = secret ]
done
