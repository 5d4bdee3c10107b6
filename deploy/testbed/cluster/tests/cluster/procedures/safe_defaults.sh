# What a user gets without changing a default. The argument names the case.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH
unset DFS_TEST_NO_TRASH

small=(--namenodes 1 --datanodes 1 --replication 1)
fetch() { curl -sSk --noproxy '*' --max-time 60 "$@"; }
http_code() { fetch -o /dev/null -w '%{http_code}' "$@"; }

health() {
    dfs -q up --namenodes 1 --datanodes 2 --replication 2
    kill -KILL "$(cat dfs-data/dn2.pid)"
    eventually prints 'considered dead' env COLUMNS=300 dfs status
    refused 1 HEALTH_ERR dfs status --check
    refused 5 'a write needs 2' env COLUMNS=300 dfs wait-healthy --timeout 5
    dfs --json watch --until-healthy >watched &
    local watcher=$!
    eventually grep 'HEALTH_ERR (1 live datanode' watched
    if grep '"healthy":true' watched; then exit 1; fi

    dfs -q up
    wait "$watcher"
    dfs wait-healthy
}

gateway() {
    local private='http://127.0.0.1:9870/webhdfs/v1/private?op=OPEN&user.name=nobody'
    dfs up "${small[@]}" --gateway >printed
    echo secret | dfs put - /private
    dfs chown nobody /private
    dfs chmod 600 /private
    refused 7 connect fetch -L "$private"
    refused 7 connect fetch http://127.0.0.1:8020/
    if grep -i hdfs printed; then exit 1; fi
    prints 403 http_code http://127.0.0.1:9000/

    # The flag also changes a running gateway, and later starts remember it.
    prints webhdfs dfs up --hdfs
    prints secret fetch -L "$private"
    dfs -q down
    dfs -q up
    prints secret fetch -L "$private"
}

plain_http() {
    dfs -q up "${small[@]}"
    for address in 0.0.0.0:9000 '[::]:9000'; do
        refused 2 --s3-plain-http timeout 20 dfs gateway --s3 "$address"
    done
    dfs gateway --s3 0.0.0.0:9000 --s3-plain-http &
    eventually prints 403 http_code http://127.0.0.1:9000/
}

trash() {
    chmod 755 "$SITE"
    install -d -o 4242 home
    cd home
    as_user() { setpriv --reuid 4242 --regid 4242 --clear-groups dfs "$@"; }
    as_user up "${small[@]}" --groups 2 >"$SITE/printed"
    as_user mkdir /team
    echo kept | as_user put - /team/file
    as_user rm -r /team
    as_user trash restore /team
    prints kept as_user cat /team/file
    grep 'keeps removed files for 1' "$SITE/printed"
    eventually prints '"keep_s":86400' as_user --cluster dfs-data/group1.toml --json trash

    # A later start keeps the owner's choice.
    as_user trash keep 0
    as_user -q down
    prints 'trash +off' as_user up
}

console() {
    local site=https://127.0.0.1:9890 page token key
    dfs -q up "${small[@]}"
    prints 200 http_code http://127.0.0.1:9890/api/overview
    dfs -q down
    sed -i 's/^http_listen = .*/http_listen = "0.0.0.0:9890"/' dfs-data/nn1/namenode.toml
    dfs -q up
    token=$(dfs -q console | cut -d= -f2)
    key=$(fetch -X POST -H "Authorization: Bearer $token" $site/api/login | cut -d'"' -f4)
    for page in overview history map nodes clients jobs events quotas snapshots backups certificates; do
        prints 401 http_code "$site/api/$page"
        prints 200 http_code -H "Authorization: Bearer $key" "$site/api/$page"
    done
    prints '"needs_login":true' fetch $site/api/session
    prints 200 http_code http://127.0.0.1:9890/readyz
}

"$1"
