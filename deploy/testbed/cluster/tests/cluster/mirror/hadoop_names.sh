# Subtree keys, and files whose owners got their IDs from `--hdfs-id-range`.

mkdir {"$east","$west"}/team "$west/open"
for site in east west; do dfs --cluster $site cluster key team --subtree /team --with-history; done
run_team() { dfs --cluster west/team mirror run --from east/team / /; }
own() { touch "$east/team/$1"; chown "$1" "$east/team/$1"; }
record() { dfs --cluster "$1" mkdir -p /.hdfs-names; dfs --cluster "$1" ln -s "$2" "/.hdfs-names/$3"; }

# The check also covers a file that an earlier pass has sent without it.
own 70001
run_team
record east spark 70000
record east hive 70001
refused '`spark` (70000), `hive` (70001)' run_team
record west spark 70000
record west hive 70001
run_team

# Only the target's key needs to be unrestricted for the mirror to record a name.
record east flink 70010
own 70010
refused '`flink` (70010)' run_team
test ! -e "$west/team/70010"
dfs --cluster west mirror run --from east/team / /open
test "$(readlink "$west/.hdfs-names/70010")" = flink
run_team

record east trino 70020
record west hbase 70020
own 70020
refused '`hbase` at the target' run_team
test ! -e "$west/team/70020"
