# Files across the boundary between two metadata groups. groups.rs sets $mnt.
source "${BASH_SOURCE%/*}/assertions.sh"

describe() (
    cd "$mnt$1" || exit
    find . -printf '%p %y %m %U:%G %n %T@ %l\n' | sort
    find . | sort | xargs getfattr -hd -m '^(user|system)\.'
    find . -type f | sort | xargs cksum
)
states() { dfs junction list | awk 'NR > 1 { print $3, $4 }' | xargs; }

dfs config set change-feed-hours 24
dfs trash keep 1d --min-age 0
dfs mkdir /teams
fails 'no metadata group 2' dfs junction add /teams/b --group 2
dfs junction add /teams/b --group 1
fails 'nested' dfs junction add /teams/b/c --group 1
equal "$(states)" 'ok /teams/b'

tree=$mnt/teams/tree
mkdir -p "$tree/sub"
head -c 300000 /dev/urandom >"$tree/sub/file"
ln "$tree/sub/file" "$tree/link"
ln -s sub/file "$tree/symlink"
setfacl -m u:77:r "$tree/link"
setfacl -dm g:78:rx "$tree/sub"
setfattr -n user.colour -v red "$tree/link" "$tree/sub"
[ "$UID" != 0 ] || chown -R 1234:4321 "$tree/sub"
original=$(describe /teams/tree)

# Moves and copies keep everything.
fails 'cross-device' ln "$tree/link" "$mnt/teams/b"
fails 'hard link that would stay behind' dfs mv /teams/tree/sub /teams/b
fails 'contains a junction' dfs mv /teams /teams/b
mv "$tree" "$mnt/teams/b"
dfs mv /teams/b/tree /teams
equal "$(dfs ls -a /teams/b)" ''
rsync -aHAX --modify-window=-1 "$tree" "$mnt/teams/b"
dfs clone /teams /clone
dfs sync -a dfs:/teams/ dfs:/synced
for copy in /teams /teams/b /clone/b /synced/b; do equal "$(describe $copy/tree)" "$original"; done
rm -r "$mnt/clone" "$mnt/synced"

# Commands on a tree continue in the junction, or refuse.
warns 'files        2' dfs fsck /teams
fails junction dfs quota set /teams --bytes 1G
tokens=$(for file in /held /held /teams/b/held /held; do dfs lock $file -- printenv DFS_FENCING_TOKEN; done)
equal "$(sort -nu <<<"$tokens")" "$tokens"
equal "$(wc -l <<<"$tokens")" 4
dfs snapshot create --dir /teams before
rm -r "$mnt/teams/b/tree"
dfs snapshot restore before /teams
equal "$(describe /teams/b/tree)" "$original"
dfs retain hold case /teams/b/held
warns /teams/b/held dfs retain list /teams
fails 'a hold' dfs rm -r /teams
equal "$(describe /teams/tree)" "$original"
dfs retain release -R case /teams

# The trash brings a junction back.
fails 'not empty' dfs junction remove /teams/b
dfs rm -r /teams
equal "$(states)" 'removed /teams/b'
warns /teams/b/tree/symlink dfs blame /teams
equal "$(dfs blame /teams | grep -c 'created  /teams/b/$')" 1
equal "$(dfs trash restore /teams 2>&1 >/dev/null)" ''
cmp "$mnt/teams/b/tree/link" "$tree/sub/file"
rm -r "$mnt/teams"
dfs junction attach "$(dfs junction list | awk 'NR == 2 { print $1 }')" /b
equal "$(states)" 'ok /b'

# A removed junction belongs to its directory, and not to that directory's path.
dfs mkdir /private
for version in first second; do
    dfs junction add /private/j --group 1
    echo $version | dfs append - /private/j/file
    dfs rm -r /private/j
done
dfs mv /private /renamed
dfs mkdir /private
fails 'not found in the trash' dfs trash restore /private
dfs trash restore /renamed/j
dfs trash restore /renamed/j --to /renamed/older
equal "$(dfs cat /renamed/j/file /renamed/older/file | xargs)" 'second first'
dfs rm -r /renamed/j
dfs mkdir /renamed/j
dfs rm -r /renamed/j
dfs trash restore /renamed/j --before 1
equal "$(dfs cat /renamed/j/file)" second

# An interrupted removal leaves the junction's parent in place.
dfs mkdir -p /cut/inner
dfs mv /renamed/older /cut/inner
dfs rm -r /cut/inner/older
dfs trash restore /cut
equal "$(dfs cat /cut/inner/older/file)" first

dfs policy set /renamed --replication 2
equal "$(dfs policy get /renamed/j/file | grep -c '^replication.* /renamed$')" 1
