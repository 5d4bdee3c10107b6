# shellcheck shell=bash source=sandbox.sh
# Keys above, at and inside a junction, and keys that map users, do their daily work in it.
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH
dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2
dfs trash keep 1d --min-age 0
dfs mkdir /teams /closed
dfs chmod 700 /closed
for junction in /teams/a /closed/secret; do dfs junction add $junction --group 1; done
dfs mkdir /teams/a/in
dfs chmod 777 /teams/a/in /closed/secret
dfs quota set /teams/a --bytes 1G
dfs touch /closed/secret/file
dfs snapshot create secret --dir /closed/secret
dfs rm /closed/secret/file
as() { dfs --cluster "dfs-data/$1" "${@:2}"; }

# works KEY PATH OPTION...: the key sees /teams/a/in at PATH.
works() {
    local key=$1 dir=$2/$1
    dfs -q cluster key "$key" "${@:3}"
    as "$key" mkdir "$dir"
    echo first | as "$key" put - "$dir/file"
    as "$key" snapshot create own --dir "$dir"
    prints " $dir( |$)" as "$key" snapshot list
    as "$key" rm "$dir/file"
    as "$key" trash restore "$dir/file"
    echo second | as "$key" put -f - "$dir/file"
    as "$key" snapshot restore own "$dir"
    test "$(dfs cat "/teams/a/in/$key/file")" = first
    as "$key" lock "$dir/file" -- printenv DFS_FENCING_TOKEN >>tokens
    prints '"total_bytes":1073741824' as "$key" --json df "$dir"
    for list in snapshot junction trash; do as "$key" $list list >>listed; done

    mkdir "$key"
    as "$key" mount "$key"
    mkdir "$key$dir/tree"
    cp "$key$dir/.snapshots/own/file" "$key$dir/tree"
    test "$(dfs cat "/teams/a/in/$key/tree/file")" = first
    ls -la "$key" "$key$2" >/dev/null
    rm -r "$key$dir/tree"
    dfs umount "$key"
    as "$key" trash empty
}
works above /a/in --subtree /teams
works at /in --subtree /teams/a
works inside '' --subtree /teams/a/in
works user /teams/a/in --user 1234:1234
works squash /teams/a/in --root-squash
sort -cnu tokens
refused 1 '' grep secret listed
dfs trash restore /closed/secret/file

echo "== A key for one user has that user's supplementary groups, in both metadata groups"
cp /etc/passwd /etc/group .
echo 'ana:x:62000:62000::/:/bin/false' >>passwd
printf '%s\n' dfs-team:x:62001:ana dfs-interns:x:62002:ana >>group
for file in passwd group; do mount --bind $file /etc/$file; done
dfs mkdir /shared
dfs junction add /shared/far --group 1
dfs chown :62001 /shared /shared/far
dfs chmod 2770 /shared /shared/far
dfs -q cluster key ana --user 62000:62000
dfs -q cluster key senior --user ana --groups dfs-team
dfs -q cluster key alone --user ana --groups 62000
prints 'ana .* user 62000:62000, groups 62001,62002' dfs cluster keys
prints '"groups":\[62001\]' dfs --json cluster keys
refused 4 denied as alone ls /shared
mkdir ana
as ana mount ana
for dir in /shared /shared/far; do
    echo salaries | dfs put - $dir/file
    # Its inherited group would give both keys access, whatever the ACL denies another group.
    dfs chown :62003 $dir/file
    dfs chmod 644 $dir/file
    dfs setfacl -m g:62002:- $dir/file
    refused 4 denied as ana cat $dir/file
    refused 1 denied cat ana$dir/file
    test "$(as senior cat $dir/file)" = salaries
    # The mount decides these changes itself, because the new directory is delegated to it.
    mkdir ana$dir/own
    echo notes >ana$dir/own/file
    chgrp 62002 ana$dir/own/file
    refused 1 'not permitted' chgrp 62003 ana$dir/own/file
    sync ana$dir/own
    test "$(stat -c %g ana$dir/own{,/file} | xargs)" = '62001 62002'
    test "$(dfs cat $dir/own/file)" = notes
    as ana snapshot create mine --dir $dir/own
done
dfs umount ana

echo "== A snapshot above the junction is readable at once"
dfs snapshot create whole --dir /teams
test "$(as above cat /.snapshots/whole/a/in/at/file)" = first

echo "== A key follows its directory through a restore in the junction"
dfs snapshot create kept --dir /teams/a
dfs rm -r /teams/a/in
dfs snapshot restore kept /teams/a
eventually as inside cat /at/file

echo "== A key above a junction moves files across it, and removes it"
as above mv /a/in/at/file /moved
prints /teams/a dfs quota list
as above rm -r /a
eventually prints 'no directory has a quota' dfs quota list
dfs fsck
