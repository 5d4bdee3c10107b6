# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
start_load

follow "Renew certificates"

dfs mkdir -p /projects/docs
echo text | dfs put - /projects/docs/file
follow "Give a laptop read-only access to one directory" 1 3
test "$(ssh laptop 'ls /mnt && cat /mnt/file' | xargs)" = "file text"
refused 1 'Read-only file system' ssh laptop touch /mnt/new
refused 4 '' ssh laptop dfs mkdir /new
follow "Give a laptop read-only access to one directory" 4
eventually prints revoked ssh laptop dfs ls /
check_nothing_lost
