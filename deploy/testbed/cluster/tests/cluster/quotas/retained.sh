# Sourced by retained.rs, with `set -e`, an administrator's DFS_CLUSTER and a mount at $mnt. Each function is one case.

equal() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: got '$1' instead of '$2'" >&2; exit 1; }; }
fails() {
    local said
    if said=$("${@:2}" 2>&1) || [[ $said != *"$1"* ]]; then echo "line ${BASH_LINENO[0]}: no '$1' in '$said'" >&2; exit 1; fi
}
eventually() {
    for _ in {1..300}; do "$@" && return; sleep 0.2; done
    echo "line ${BASH_LINENO[0]}: still false: $*" >&2
    exit 1
}
with() { dfs --cluster "$(dirname "$DFS_CLUSTER")/$1/cluster.toml" "${@:2}"; }
field() { grep -o "\"$1\":[0-9a-z]*" | sed -n '1s/.*://p'; }
quota() { dfs --json quota get "$1" | field "$2"; }
MIB=$((1 << 20))

snapshots_count() {
    dfs mkdir /held
    dfs quota set /held --bytes 4M
    dfs cluster key held --subtree /held
    head -c 3M /dev/urandom > content
    cp content "$mnt/held/file"
    with held snapshot create first
    dd if=/dev/zero of="$mnt/held/file" bs=4K count=1 conv=notrunc,fsync status=none
    equal "$(quota /held used_bytes) $(quota /held snapshot_bytes)" "$((3 * MIB + 4096)) 4096"
    fails "quota exceeded" dd if=/dev/zero of="$mnt/held/file" bs=64K count=48 conv=notrunc
    equal "$(($(quota /held used_bytes) <= 4 * MIB))" 1
    dfs trash keep 0
    with held rm /file
    fails "quota exceeded" with held put content /next
    with held snapshot restore first /file
    cmp content "$mnt/held/file"
    with held snapshot remove first
    equal "$(quota /held used_bytes)" $((3 * MIB))

    # The quota's users cannot remove an administrator's snapshot, so it is free.
    dfs snapshot create second --dir /held
    with held rm /file
    eventually with held put content /next
}

a_large_directory_is_counted_first() {
    mkdir -p "$mnt"/{few,large/{a,b},second}
    touch "$mnt"/large/{a,b}/{1..1100} "$mnt"/second/{1..1100}
    dfs quota set /few --files 1500
    fails "quota exceeded" mv "$mnt/large" "$mnt/few/"
    fails "quota exceeded" dfs mv /large /few/large
    equal "$(quota /few used_files)" 1
    dfs quota set /few --files 3300
    mv "$mnt/large" "$mnt/few/"
    fails "quota exceeded" mv "$mnt/second" "$mnt/few/"
    equal "$(quota /few used_files)" 2204
}

a_restore_returns_settings() {
    mkdir -p "$mnt/volumes/one/data"
    dfs policy set /volumes/one --replication 2
    head -c 2M /dev/urandom | tee "$mnt/volumes/one/data/usual" > "$mnt/volumes/one/data/single"
    dfs setrep 1 /volumes/one/data/single
    dfs quota set /volumes/one --bytes 3M --files 50
    chown -R 1000:1000 "$mnt/volumes"
    dfs cluster key owner --subtree /volumes --user 1000:1000
    dfs snapshot create saved --dir /volumes
    for restore in "dfs snapshot restore saved /volumes/one" "with owner snapshot restore saved /one"; do
        dfs rm -r /volumes/one
        $restore
        equal "$(quota /volumes/one limit_bytes) $(quota /volumes/one limit_files)" "$((3 * MIB)) 50"
        dfs touch /volumes/one/new
        copies=$(for file in new data/usual data/single; do dfs --json stat /volumes/one/$file | field replication; done)
        equal "$(xargs <<< "$copies")" "2 2 1"
    done
    dfs clone /volumes/one /volumes/copy --snapshot saved
    equal "$(dfs --json quota get /volumes/copy | grep -c limit_bytes)" 0
}

the_trash_is_limited() {
    dfs trash keep 1d --min-age 0
    dfs mkdir /churn
    dfs quota set /churn --bytes 4M
    head -c 3M /dev/urandom > content
    for name in 1 2 3 4; do dfs put content /churn/$name && dfs rm /churn/$name; done
    has_one_entry() { [ "$(dfs trash list /churn --json | wc -l)" = 1 ]; }
    eventually has_one_entry
    dfs trash restore /churn/4
    cmp content "$mnt/churn/4"
}

the_trash_is_limited_for_each_user() {
    append() {
        setpriv --reuid "$1" --regid "$1" --clear-groups \
            dd if=/dev/zero of="$2" bs=768K count=1 oflag=append conv=notrunc,fsync status=none
    }
    has_entries() { [ "$(find "$mnt/.trash/$1" -type f | wc -l)" = "$2" ]; }
    dfs trash keep 1d --min-age 0
    mkdir -m 777 "$mnt/homes"
    dfs quota set /homes --each-user --bytes 1M
    for uid in 1802 1801 1801 1801; do
        append $uid "$mnt/homes/file"
        setpriv --reuid $uid --regid $uid --clear-groups rm "$mnt/homes/file"
        sync "$mnt"
    done
    eventually has_entries 1801 1
    append 1801 "$(find "$mnt/.trash/1801" -type f)"
    eventually has_entries 1801 0
    has_entries 1802 1
}

the_trash_opens_no_closed_directory() {
    dfs trash keep 1d --min-age 0
    install -d -m 750 -g 3001 "$mnt/closed"
    install -d -o 2001 "$mnt/closed/tree"
    for file in tree/file other; do echo secret | install -o 2001 /dev/stdin "$mnt/closed/$file"; done
    dfs rm -r /closed/tree /closed/other
    dfs cluster key outsider --user 2001:3000
    dfs cluster key member --user 2001:3001
    fails "no such file" with outsider ls /.trash/2001
    fails "denied" with outsider ls /.trash/restricted
    equal "$(with outsider trash --json | field entries) $(with member trash --json | field entries)" "0 3"
    chmod 770 "$mnt/closed"
    with member trash restore /closed/tree
    equal "$(with member cat /closed/tree/file)" secret
    with member trash empty
    equal "$(dfs ls /.trash/restricted)" ""
}

a_new_key_has_no_history() {
    dfs trash keep 1d --min-age 0
    dfs mkdir /handed
    echo secret > "$mnt/handed/file"
    dfs snapshot create earlier --dir /handed
    dfs rm /handed/file
    dfs cluster key successor --subtree /handed
    fails "no such file" with successor cat /.snapshots/earlier/file
    fails "not found" with successor trash restore /file
    dfs cluster key replacement --subtree /handed --with-history
    equal "$(with replacement cat /.snapshots/earlier/file)" secret
    with replacement trash restore /file
}

users_and_groups_have_limits() {
    as() { setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"; }
    used() { dfs --json quota report /scratch | grep -o '{[^{}]*}' | grep "\"$1\"" | grep "\"id\":$2[,}]" | field used_bytes; }
    mkdir -m 777 "$mnt/scratch"
    fails --count-owners dfs quota report /scratch
    fails "no user" dfs quota set /scratch --user no-such-user --bytes 1M
    fails "cannot be used" dfs quota set /scratch --user 1 --group 1 --bytes 1M
    dfs quota set /scratch --each-user --bytes 1M --no-wait
    dfs quota set /scratch --user 1702 --bytes none --no-wait
    dfs quota set /scratch --group 1750 --bytes 128K
    dfs cluster key scratcher --subtree /scratch
    cd "$mnt/scratch"
    mkdir -m 777 work
    fails '"/scratch" already counts' dfs quota set /scratch/work --count-owners
    fails "quota exceeded" as 1701 dd if=/dev/zero of=work/first bs=64K count=17
    as 1702 dd if=/dev/zero of=work/second bs=64K count=17 status=none
    fails "quota exceeded" chown 1703 work/second
    equal "$(used user 1701) $(used user 1702)" "$MIB $((17 * 65536))"
    equal "$(($(as 1701 stat -f -c '%b * %S' .))) $(as 1701 stat -f -c %a .)" "$MIB 0"
    echo more | fails "for user 1701" dfs append - /scratch/work/first
    chown 1703 work/first
    install -d -m 2777 -g 1750 project
    fails "quota exceeded" as 1701 dd if=/dev/zero of=project/file bs=64K count=3
    equal "$(used user 1701) $(used group 1750) $(used user 1703)" "131072 131072 $MIB"
    dfs quota report /scratch | grep 'user 1703 (full)'
    equal "$(with scratcher --json quota report / | grep -o '"id":[0-9]*' | sort -u)" '"id":0'
    fails "" with scratcher quota clear / --all-owners
    mkdir work/leaving
    install -o 1704 project/file work/leaving/linked
    ln work/leaving/linked work/linked
    mv work/leaving ../left
    rm -r ../left
    sync .
    equal "$(used user 1704)" 131072
    fails "for user 1703" dfs cp -a /scratch/work/first /scratch/work/copy
    dfs quota clear /scratch --all-owners
    chown 1703 work/second
}
