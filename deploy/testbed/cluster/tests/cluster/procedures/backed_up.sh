# shellcheck shell=bash
# The files with which full_backup.sh and lose_site.sh test a restore. The cluster is mounted on $SITE/mnt.
mnt=$SITE/mnt expected=$SITE/expected
trees=(team cold .snapshots/all/team team/.snapshots/monday)

random() { head -c "$1" /dev/urandom; }
is_coded() { prints '"coded":1,.*"due_chunks":0,"encoding":0' dfs --json status; }
settings() { dfs quota list && dfs policy get /cold && dfs snapshot list; }

# same_tree EXPECTED FOUND
same_tree() {
    rsync -naHAXci --delete "$1/" "$2/" >"$SITE/differences"
    diff /dev/null "$SITE/differences"
}

# fill SCHEME
fill() {
    mkdir -p "$mnt/team/docs" "$mnt/cold" "$expected"
    dfs trash keep 1h
    dfs quota set /team --bytes 1G
    for name in a b; do random 300000 | dfs -q put - "/cold/$name"; done
    dfs policy set /cold --ec "$1" --after 0s
    (
        cd "$mnt/team/docs"
        echo first draft >plan.md
        echo MARKED-CONTENT >MARKED-NAME
        random 9000000 >large
        dfs -q cp /team/docs/large /team/docs/clone
        dfs -q snapshot create monday --dir /team
        echo second draft >plan.md
        dfs -q snapshot create all
        echo third draft >plan.md
        random 5000 | dd status=none conv=notrunc bs=1000 seek=8386 of=clone
        random 5000 | dd status=none bs=1000 seek=2000 of=sparse
        truncate -s 3M sparse
        touch empty $'not \xff UTF-8'
        ln plan.md link
        ln -s plan.md symlink
        mkfifo fifo
        chown 12:34 empty
        setfacl -m u:1234:rw plan.md
        setfacl -dm g:99:rx .
        setfattr -n user.origin -v camera large
    )
    eventually is_coded
}

remember() {
    for tree in "${trees[@]}"; do rsync -aHAX --delete "$mnt/$tree/" "$expected/${tree//\//_}/"; done
    settings >"$expected/settings"
}

check_restored() {
    for tree in "${trees[@]}"; do same_tree "$expected/${tree//\//_}" "$mnt/$tree"; done
    settings | diff "$expected/settings" -
}
