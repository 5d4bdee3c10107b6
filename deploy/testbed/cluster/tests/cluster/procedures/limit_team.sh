# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
start_load
mkdir -p "$SITE/mnt/teams/vision/old"
head -c 1M /dev/urandom >"$SITE/mnt/teams/vision/old/data"

procedure="Limit a team"
follow "$procedure" 1 4
prints '^1\.0 MiB +1\.0 TiB +3 +1,000,000 +/teams/vision$' dfs quota list
refused 4 'certificate|restricted' ssh 10.0.0.4 dfs --cluster /etc/dfs-vision quota clear /
await_load

# The team fills a smaller quota. Every write that returned is kept.
dfs quota set /teams/vision --bytes 5M
prints ' 5\.0M ' ssh 10.0.0.4 df -h /mnt
refused 1 'Disk quota exceeded' ssh 10.0.0.4 dd if=/dev/zero of=/mnt/old/zeros bs=1M count=6
prints '^4194304$' stat -c %s "$SITE/mnt/teams/vision/old/zeros"
refused 1 'quota exceeded' dfs put "$SITE/mnt/teams/vision/old/data" /teams/vision/more
await_load

follow "$procedure" 5
ssh 10.0.0.4 dd if=/dev/zero of=/mnt/old/zeros bs=1M count=6 conv=fsync
ssh 10.0.0.4 dfs umount /mnt
check_nothing_lost
