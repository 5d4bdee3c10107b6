# Mirrors whose sources overlap a target, and the settings of a target's subdirectories.

mkdir -p "$east"/{origin/{inner,gone},onward} "$west/outer/middle"
echo data > "$east/origin/inner/file"
dfs --cluster west mirror run --from east /origin /outer/middle
dfs --cluster west cluster key inner --subtree /outer/middle/inner
refused "target of a mirror" dfs --cluster east mirror run --from west /outer /onward
refused "target of a mirror" dfs --cluster east mirror run --from west /outer/middle/inner /onward
refused "target of a mirror" dfs --cluster east mirror run --from west/inner / /onward
test -z "$(ls "$east/onward"; dfs --cluster west snapshot list | grep 'mirror-sent-.* /outer')"

# A reset without a common snapshot keeps the directories that the source has.
dfs --cluster west quota set /outer/middle/inner --files 77
refused "has the hold" dfs --cluster east snapshot remove --dir /origin "$(ls "$east/origin/.snapshots")"
refused "has the hold" dfs --cluster west snapshot remove --dir /outer/middle "$(ls "$west/outer/middle/.snapshots")"
dfs --cluster east snapshot release mirror --dir /origin "$(ls "$east/origin/.snapshots")"
dfs --cluster east snapshot remove --dir /origin "$(ls "$east/origin/.snapshots")"
rmdir "$east/origin/gone"
dfs --cluster west mirror reset --from east /origin /outer/middle
compare /origin /outer/middle
dfs --cluster west quota get /outer/middle/inner | grep 77
test "$(dfs --cluster west/inner cat /file)" = data

dfs --cluster west mirror promote /outer/middle
dfs --cluster east mirror run --from west /outer /onward
test "$(cat "$east/onward/middle/inner/file")" = data
