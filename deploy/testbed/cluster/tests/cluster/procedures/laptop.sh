# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
start_load
mkdir -p "$SITE/mnt/projects/docs"
echo public >"$SITE/mnt/projects/docs/manual"
echo private >"$SITE/mnt/projects/salaries"

procedure="Give a laptop read-only access to one directory"
follow "$procedure" 1 3
prints '^manual$' ssh laptop ls -A /mnt
prints '^public$' ssh laptop cat /mnt/manual
await_load
echo changed >"$SITE/mnt/projects/docs/manual"
prints '^changed$' ssh laptop cat /mnt/manual
refused 1 'Read-only file system' ssh laptop touch /mnt/new
refused 4 'read-only' ssh laptop dfs rm /manual
refused 3 'no such file' ssh laptop dfs cat /../salaries
prints 'laptop +10\.0\.0\.' dfs clients

follow "$procedure" 4
refused 4 revoked ssh laptop dfs cat /manual
cannot_read() { ! ssh laptop cat /mnt/manual; }
eventually cannot_read
check_nothing_lost
