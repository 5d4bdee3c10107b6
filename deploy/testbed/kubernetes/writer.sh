# shellcheck shell=sh
# Runs in a pod until /tmp/stop exists. Each round syncs a new file of random data, appends its checksum to a
# log that all pods share, and reads from a descriptor that stays open. /tmp/acknowledged has the checksums of
# the rounds that succeeded, and /tmp/errors the errors.
exec >/tmp/errors 2>&1 4</data/numbers
: >/tmp/acknowledged
round=0
while [ ! -e /tmp/stop ]; do
    round=$((round + 1))
    file=/data/$(hostname)-$round
    head -c 100000 /dev/urandom >/tmp/content
    line="$(md5sum </tmp/content | cut -c -32)  $file"
    cat /tmp/content >"$file" && sync "$file" && echo "$line" >>/data/log && sync /data/log &&
        echo "$line" >>/tmp/acknowledged
    read -r number <&4 && [ "$number" = "$round" ] || echo "the open file gave '$number' in round $round"
    sleep 1
done
touch /tmp/stopped
