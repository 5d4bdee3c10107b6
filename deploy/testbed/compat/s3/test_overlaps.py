"""Reads and listings of versions while another request changes the key."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from bed import read
from test_past import lock_by_default
from test_versions import put, set_versioning, versions

READERS = 3


def repeat_during(change: Callable[[], None], rounds: int, check: Callable[[], None]) -> None:
    def write() -> None:
        for _ in range(rounds):
            change()

    def watch() -> None:
        while not writer.done():
            check()

    with ThreadPoolExecutor(1 + READERS) as pool:
        writer = pool.submit(write)
        for task in [writer, *(pool.submit(watch) for _ in range(READERS))]:
            task.result()


def test_a_page_continues_below_its_marker_during_uploads(s3: Any, bucket: str) -> None:
    lock_by_default(s3, bucket)
    ids = [put(s3, bucket, "k") for _ in range(2)]

    def check() -> None:
        older, marker = ids[-2:]
        page = s3.list_object_versions(Bucket=bucket, KeyMarker="k", VersionIdMarker=marker, MaxKeys=1)
        assert [it["VersionId"] for it in page["Versions"]] == [older]

    repeat_during(lambda: ids.append(put(s3, bucket, "k")), 30, check)


def test_a_version_that_becomes_current_is_listed_once(s3: Any, bucket: str) -> None:
    set_versioning(s3, bucket)
    keys = list("abcdefghijkl")
    kept = [put(s3, bucket, key) for key in keys]
    latest = [{"Key": key, "VersionId": put(s3, bucket, key)} for key in keys[::2]]
    latest += [{"Key": key, "VersionId": s3.delete_object(Bucket=bucket, Key=key)["VersionId"]} for key in keys[1::2]]

    def check() -> None:
        listed = s3.list_object_versions(Bucket=bucket)["Versions"]
        assert [it["VersionId"] for it in listed if it["VersionId"] in kept] == kept

    repeat_during(lambda: s3.delete_object(Bucket=bucket, **latest.pop()), len(keys), check)


def test_the_version_null_is_not_repeated_after_an_older_one_is_deleted(s3: Any, bucket: str) -> None:
    set_versioning(s3, bucket)
    first, second = (put(s3, bucket, "k") for _ in range(2))
    set_versioning(s3, bucket, "Suspended")
    put(s3, bucket, "k")
    marker = s3.list_object_versions(Bucket=bucket, MaxKeys=1)["NextVersionIdMarker"]
    s3.delete_object(Bucket=bucket, Key="k", VersionId=second)
    for after in [marker, "null"]:
        assert versions(s3, bucket, KeyMarker="k", VersionIdMarker=after) == [first]


@pytest.mark.parametrize("enable", [set_versioning, lock_by_default])
def test_old_versions_stay_readable_while_the_latest_is_deleted(
    s3: Any, bob: Any, bucket: str, mounted: Path, enable: Callable[[Any, str], None]
) -> None:
    enable(s3, bucket)
    mounted.chmod(0o755)
    key, ids = {"Bucket": bucket, "Key": "k"}, [put(s3, bucket, "k") for _ in range(2)]

    def change() -> None:
        for add in [s3.delete_object, s3.put_object]:
            s3.delete_object(**key, VersionId=add(**key)["VersionId"], BypassGovernanceRetention=True)

    def check() -> None:
        assert [read(bob, bucket, "k", VersionId=version) for version in ids] == [b"x"] * 2

    repeat_during(change, 5, check)
