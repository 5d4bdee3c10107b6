"""Access keys after the restore of a metadata backup."""

import json
import shutil

from bed import Cluster, refused


def test_a_restore_disables_the_access_keys_until_they_are_confirmed(tmp_path):
    def disabled():
        keys = map(json.loads, cluster.dfs("--json", "s3", "key", "list").splitlines())
        return {key["access_key"] for key in keys if key.get("disabled")}

    cluster, node = Cluster(tmp_path), tmp_path / "data/nn1"
    try:
        cluster.dfs("up", "--namenodes", 1, "--datanodes", 1, "--replication", 1)
        removed, first, second = (cluster.add_key("1601:1601") for _ in range(3))
        backup = cluster.dfs("backup", "create", tmp_path / "backups").strip()
        cluster.dfs("s3", "key", "remove", removed["access_key"])
        cluster.dfs("down")
        shutil.rmtree(node / "data")
        cluster.dfs("backup", "restore", backup, "--config", node / "namenode.toml")
        cluster.dfs("up")
        cluster.dfs("safe-mode", "wait")
        cluster.dfs("safe-mode", "leave", "--force")
        with cluster.gateway(first) as gateway:
            for key in removed, first:
                with refused("InvalidAccessKeyId"):
                    gateway.client(key).list_buckets()
            cluster.dfs("s3", "key", "confirm", first["access_key"])
            assert disabled() == {removed["access_key"], second["access_key"]}
            cluster.dfs("s3", "key", "remove", removed["access_key"])
            cluster.dfs("s3", "key", "confirm", "--all")
            assert [gateway.client(key).list_buckets()["Buckets"] for key in (first, second)] == [[], []]
            with refused("InvalidAccessKeyId"):
                gateway.client(removed).list_buckets()
    finally:
        cluster.dfs("down")
