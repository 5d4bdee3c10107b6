# The number of copies outlasts commands without --keep, a failover and a failback.

for site in east west; do
    dfs --cluster $site mkdir /t
    dfs --cluster $site cluster key t --subtree /t
done
to_west() { dfs --cluster west/t mirror "$1" --from east/t / / "${@:2}"; }
to_east() { dfs --cluster east/t mirror "$1" --from west/t / / "${@:2}"; }
passes() { dfs --cluster "$1" ls /t/.snapshots | grep ^mirror-copy | cut -d- -f-5 | sort -u; }
count() { passes "$1" | wc -l; }

for _ in {1..6}; do to_west run --keep 48; done
to_west run
test "$(count west)" = 7
test "$(status /t keep)" = 48

# Version 0.3.0 stored no count.
dfs --cluster west setfattr -x trusted.dfs.s3.mirrored.keep /t
to_west run 2> said
grep -q 'no stored' said
test "$(count west)" = 8

passes west > before
to_west run --keep 4 2> said
test "$(count west)" = 4
diff <(passes west | comm -13 - before) <(grep -o 'mirror-copy[^ ]*' said | sort)

# Each pass in the other direction replaces one copy of the former target.
dfs --cluster west/t mirror promote /
to_east failback
test "$(count west) $(count east) $(status /t role)" = "3 2 source"
to_east run
test "$(count west) $(count east)" = "2 3"
dfs --cluster east/t mirror promote /
refused "must be a promoted" to_east failback
to_west failback
test "$(count west) $(count east)" = "4 3"
for _ in 1 2 3; do to_west run; done
test "$(count west) $(dfs --cluster east ls /t/.snapshots | cut -d- -f2)" = "4 sent"

# A refused command stores no count, and a failback takes a lower one over too.
dfs --cluster west touch /t/stray
refused "written to" to_west run --keep 1
test "$(status /t keep)" = 4
to_west reset --keep 1
dfs --cluster west/t mirror promote /
test "$(to_east failback --json | field keep)" = 1
