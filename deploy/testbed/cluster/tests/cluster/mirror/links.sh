# Follows root.sh. The leader cannot report a file whose names do not fit a reply.

deep=$east/$(printf '%0250d/' 1 2 3)
mkdir -p "$deep"
echo one > "$east/linked"
python3 -c 'import os, sys; [os.link(sys.argv[1], f"{sys.argv[2]}{n}") for n in range(2000)]' "$east/linked" "$deep"
for _ in 1 2; do
    test "$(dfs --cluster west --json mirror run --from east / / | field sent_bytes)" = 4
    echo two >> "$east/linked"
done
compare /
test "$(stat -c %h "$west/linked")" = 2001
