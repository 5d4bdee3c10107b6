# No hold outlives the source or the target that it served.

mirror() { dfs --cluster west mirror "$1" --from east /t /t 2> said; }
bases() { dfs --cluster east mirror status /t | grep -c ^sent; }
holds() { dfs --cluster "$1" snapshot list | grep -c ' /t .*(hold mirror)'; }
mkdir "$east/t" "$west/t"
echo data > "$east/t/file"
mirror run

dfs --cluster west rm -r /t
dfs --cluster west mkdir /t
mirror run
test "$(bases) $(holds east) $(holds west)" = "1 1 1"

# A renamed target can continue, so the mirror only says how to release its base.
dfs --cluster west mv /t /former
dfs --cluster west mkdir /t
mirror run
test "$(bases)" = 2
grep -o 'dfs snapshot [^`]*' said | sed 's/^dfs/dfs --cluster east/' | bash -e
test "$(bases)" = 1

dfs --cluster east rm -r /t
dfs --cluster east mkdir /t
mirror reset
test "$(holds east) $(holds west)" = "1 1"
