# The mirror is killed under pgbench. PostgreSQL starts on the target, which is promoted while the source does not answer.

PATH=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -1):$PATH
export PGHOST=$PWD PGUSER=test PGDATABASE=postgres
# PostgreSQL refuses to run as root. In this user namespace, the caller only appears to be another user.
unprivileged=(unshare --map-user=65534 --map-group=65534)
start() {
    "${unprivileged[@]}" postgres -D "$1/db" -h '' -k "$PWD" --shared_buffers=1MB > "postgres-$PGPORT.log" 2>&1 &
    server=$!
    eventually pg_isready -q
}
transactions() { psql -Atc 'select count(*) from pgbench_history'; }
has_transactions() { (($(transactions) >= $1)); }
is_in_a_pass() { grep -q "completed a pass" service.log && test "$(status /db unfinished)" = True; }

export PGPORT=1
mkdir -m 700 "$east/db" "$west/db"
"${unprivileged[@]}" initdb --username=test --auth=trust --data-checksums --wal-segsize=1 --locale=C --no-sync "$east/db"
start "$east"
pgbench -i -q
pgbench -c 3 -R 50 -T 170 > pgbench.log 2>&1 &
eventually has_transactions 20
dfs --cluster west mirror run --from east /db /db
eventually has_transactions 200
committed=$(transactions)
dfs --cluster west mirror run --from east /db /db --every 1s > service.log 2>&1 &
eventually is_in_a_pass
kill -9 $!
compare /db
kill -QUIT $server
wait $server || true
kill -STOP "$(cat east/nn1.pid)"
dfs --cluster west mirror promote /db || promoted=no
kill -CONT "$(cat east/nn1.pid)"
test -z "$promoted"

PGPORT=2
rm "$west/db/postmaster.pid"
start "$west"
grep "automatic recovery in progress" postgres-2.log
has_transactions "$committed"
test "$(psql -Atc 'select sum(abalance) from pgbench_accounts union select sum(tbalance) from pgbench_tellers
    union select sum(bbalance) from pgbench_branches union select sum(delta) from pgbench_history' | wc -l)" = 1
pg_amcheck --install-missing --heapallindexed --relation 'pgbench*'
kill -INT $server
wait $server
dfs --cluster east mirror failback --from west /db /db
rsync -naHAXci --delete "$west/db/" "$east/db/" | diff /dev/null -
pg_checksums --check "$east/db"
