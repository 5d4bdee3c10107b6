"""Access keys after the restore of a metadata backup."""

import json
import shutil

from bed import Cluster, keys_of, refused, wait_until


def test_a_restore_disables_access_keys_and_lifecycle_rules_until_the_keys_are_confirmed(tmp_path):
    def disabled():
        keys = map(json.loads, cluster.dfs("--json", "s3", "key", "list").splitlines())
        return {key["access_key"] for key in keys if key.get("disabled")}

    cluster, node = Cluster(tmp_path), tmp_path / "data/nn1"
    try:
        cluster.dfs("up", "--namenodes", 1, "--datanodes", 1, "--replication", 1)
        removed, first, second = (cluster.add_key("1601:1601") for _ in range(3))
        with cluster.gateway(first) as gateway:
            rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
            s3 = gateway.client()
            s3.create_bucket(Bucket="kept")
            s3.put_bucket_lifecycle_configuration(Bucket="kept", LifecycleConfiguration={"Rules": [rule]})
        cluster.dfs("touch", "/buckets/kept/k")
        backup = cluster.dfs("backup", "create", tmp_path / "backups").strip()
        cluster.dfs("s3", "key", "remove", removed["access_key"])
        cluster.dfs("down")
        shutil.rmtree(node / "data")
        cluster.dfs("backup", "restore", backup, "--config", node / "namenode.toml")
        cluster.dfs("up")
        cluster.dfs("safe-mode", "wait")
        cluster.dfs("safe-mode", "leave", "--force")
        with cluster.gateway(first) as gateway:
            log = tmp_path / f"gateway-{gateway.host.split(':')[1]}.log"
            wait_until("the rules are read", lambda: "lifecycle" in log.read_text())
            for key in removed, first:
                with refused("InvalidAccessKeyId"):
                    gateway.client(key).list_buckets()
            cluster.dfs("s3", "key", "confirm", first["access_key"])
            assert disabled() == {removed["access_key"], second["access_key"]}
            cluster.dfs("s3", "key", "remove", removed["access_key"])
            cluster.dfs("s3", "key", "confirm", "--all")
            assert [keys_of(gateway.client(key), "kept") for key in (first, second)] == [["k"], ["k"]]
            with refused("InvalidAccessKeyId"):
                gateway.client(removed).list_buckets()
    finally:
        cluster.dfs("down")
