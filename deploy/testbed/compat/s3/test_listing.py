"""The order and the pages of listings."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from bed import Gateway, keys_of, refused, wait_until

KEYS = ["obj+", "obj-1/a", "obj.x/a/b", "obj/", "obj/a b", "obj/b/c", "obj/b%2F", "obj1", "z\x01\n&<", "é/😀"]
KEYS.sort(key=str.encode)


@pytest.fixture(scope="module")
def filled(s3):
    s3.create_bucket(Bucket="listing")
    for key in reversed(KEYS):
        s3.put_object(Bucket="listing", Key=key)
    return "listing"


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2", "list_object_versions"])
@pytest.mark.parametrize("size", [1, 1000])
def test_keys_and_common_prefixes_come_in_byte_order(s3, filled, operation, size):
    for prefix, delimiter in [("", ""), ("", "/"), ("obj", "/"), ("obj/", "/"), ("obj/b", ""), ("", "b"), ("../", "")]:
        expected = set()
        for key in (key for key in KEYS if key.startswith(prefix)):
            head, found, _ = key[len(prefix) :].partition(delimiter or "\0")
            expected.add(prefix + head + found)
        options = {"Prefix": prefix, "Delimiter": delimiter, "PaginationConfig": {"PageSize": size}}
        listed = []
        for page in s3.get_paginator(operation).paginate(Bucket=filled, **options):
            keys = [item["Key"] for item in page.get("Contents", page.get("Versions", []))]
            assert keys == sorted(keys, key=str.encode)
            keys += [item["Prefix"] for item in page.get("CommonPrefixes", [])]
            assert len(keys) <= size
            listed += sorted(keys, key=str.encode)
        assert listed == sorted(expected, key=str.encode), (prefix, delimiter)


def test_a_listing_starts_after_any_string(s3, filled):
    for start in ["obj", "obj,", "obj/", "obj/b", "obj0", "~"]:
        assert keys_of(s3, filled, StartAfter=start) == [key for key in KEYS if key.encode() > start.encode()]
    assert s3.list_objects_v2(Bucket=filled, MaxKeys=0)["KeyCount"] == 0
    with refused("InvalidArgument"):
        s3.list_objects_v2(Bucket=filled, ContinuationToken="!")


def test_a_page_of_nested_keys_takes_few_requests_to_the_leader(cluster, s3, bucket, mounted):
    def reads():
        page = Gateway("//", cluster.started["namenodes"][0]["http"], 0, {}).page("/metrics")
        return sum(map(int, re.findall(r'request_duration_seconds_count\{op="readdir"\} (\d+)', page)))

    keys = [f"{number:03}/a+b/data" for number in range(100)]
    for key in keys:
        (mounted / key).parent.mkdir(parents=True)
        (mounted / key).touch()
    assert keys_of(s3, bucket) == keys, "the leader recalls the mount's delegations"
    for delimiter in "", "+":
        before = reads()
        assert s3.list_objects_v2(Bucket=bucket, Delimiter=delimiter)["KeyCount"] == len(keys)
        assert wait_until("the leader has counted the listing", lambda before=before: reads() - before) <= 8


@pytest.mark.long
def test_a_page_and_a_batch_have_at_most_1000_keys(s3, bucket):
    keys = [f"d/{number:04}" for number in range(1100)]
    list(ThreadPoolExecutor(16).map(lambda key: s3.put_object(Bucket=bucket, Key=key), keys))
    assert s3.list_objects_v2(Bucket=bucket, MaxKeys=5000)["KeyCount"] == 1000
    assert keys_of(s3, bucket) == keys
    with refused("MalformedXML"):
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys]})
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys[:1000]]})
    assert keys_of(s3, bucket) == keys[1000:]
