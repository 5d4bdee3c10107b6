"""Tags, lifecycle rules, and the answers for what a bucket does not have."""

import os
import signal

from bed import complete, keys_of, part, refused, start, wait_until


def tag_set(**tags):
    return [{"Key": key, "Value": value} for key, value in tags.items()]


def test_a_new_bucket_has_nothing_configured(s3, bucket):
    for ask, code in [
        (s3.get_bucket_cors, "NoSuchCORSConfiguration"),
        (s3.get_bucket_encryption, "ServerSideEncryptionConfigurationNotFoundError"),
        (s3.get_bucket_lifecycle_configuration, "NoSuchLifecycleConfiguration"),
        (s3.get_bucket_ownership_controls, "OwnershipControlsNotFoundError"),
        (s3.get_bucket_policy, "NoSuchBucketPolicy"),
        (s3.get_bucket_replication, "ReplicationConfigurationNotFoundError"),
        (s3.get_bucket_tagging, "NoSuchTagSet"),
        (s3.get_bucket_website, "NoSuchWebsiteConfiguration"),
        (s3.get_object_lock_configuration, "ObjectLockConfigurationNotFoundError"),
        (s3.get_public_access_block, "NoSuchPublicAccessBlockConfiguration"),
    ]:
        with refused(code):
            ask(Bucket=bucket)
        with refused("NoSuchBucket"):
            ask(Bucket="missing")
    for name in "accelerate_configuration", "logging", "notification_configuration", "versioning":
        assert list(getattr(s3, f"get_bucket_{name}")(Bucket=bucket)) == ["ResponseMetadata"]
    assert s3.get_bucket_request_payment(Bucket=bucket)["Payer"] == "BucketOwner"
    assert [grant["Permission"] for grant in s3.get_bucket_acl(Bucket=bucket)["Grants"]] == ["FULL_CONTROL"]


def test_tags_follow_uploads_and_copies(s3, bucket):
    s3.put_object(Bucket=bucket, Key="1", Tagging="a=x+%C3%A9&b")
    s3.copy_object(Bucket=bucket, Key="2", CopySource=f"{bucket}/1", MetadataDirective="REPLACE")
    s3.copy_object(Bucket=bucket, Key="3", CopySource=f"{bucket}/1", TaggingDirective="REPLACE", Tagging="c=3")
    upload = start(s3, bucket, "4", Tagging="d=4")
    complete(s3, upload, [part(s3, upload, 1, b"x")])
    assert s3.get_object(Bucket=bucket, Key="1")["TagCount"] == 2
    s3.put_object(Bucket=bucket, Key="1")
    found = [s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"] for key in "1234"]
    assert found == [[], tag_set(a="x é", b=""), tag_set(c="3"), tag_set(d="4")]


def test_tags_change_without_changing_the_object(either, bob, bucket, mounted):
    mounted.chmod(0o755)
    (mounted / "k").write_bytes(b"x")
    target, before = {"Bucket": bucket, "Key": "k"}, either.list_objects(Bucket=bucket)["Contents"]
    either.put_object_tagging(**target, Tagging={"TagSet": tag_set(a="<")})
    for bad in tag_set(a="1") * 2, tag_set(a="x" * 257), tag_set(**dict.fromkeys("abcdefghijk", "")):
        with refused("InvalidTag"):
            either.put_object_tagging(**target, Tagging={"TagSet": bad})
    with refused("AccessDenied"):
        bob.delete_object_tagging(**target)
    assert either.get_object_tagging(**target)["TagSet"] == tag_set(a="<")
    either.delete_object_tagging(**target)
    assert either.get_object_tagging(**target)["TagSet"] == []
    assert either.list_objects(Bucket=bucket)["Contents"] == before


def test_a_bucket_has_tags(s3, tls, bucket):
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tag_set(team="a&b")})
    assert tls.get_bucket_tagging(Bucket=bucket)["TagSet"] == tag_set(team="a&b")
    tls.delete_bucket_tagging(Bucket=bucket)
    with refused("NoSuchTagSet"):
        s3.get_bucket_tagging(Bucket=bucket)


def test_lifecycle_rules_remove_only_what_they_select(cluster, gateway, s3, alice, own):
    past = {"Status": "Enabled", "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    rules = [
        {**past, "Filter": {"Prefix": "old/"}},
        {**past, "Filter": {"And": {"Prefix": "t", "Tags": tag_set(a="1"), "ObjectSizeGreaterThan": 1}}},
        {**past, "Filter": {}, "Status": "Disabled"},
        {**past, "Filter": {}, "Expiration": {"Days": 1}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}},
    ]
    for key, tags, size in ("old/d/k", "", 0), ("t1", "a=1", 2), ("t2", "a=2", 2), ("t3", "a=1", 1), ("u", "a=1", 2):
        alice.put_object(Bucket=own, Key=key, Tagging=tags, Body=bytes(size))
    s3.put_object(Bucket=own, Key="old/of-root/k")
    os.utime(cluster.mount / "buckets" / own / "u", (0, 0))
    upload = start(alice, own)
    alice.put_bucket_lifecycle_configuration(Bucket=own, LifecycleConfiguration={"Rules": rules})
    stored = alice.get_bucket_lifecycle_configuration(Bucket=own)["Rules"]
    assert [rule["Filter"] for rule in stored] == [rule["Filter"] for rule in rules]
    # Buckets are visited by name, so the copy comes first.
    cluster.dfs("cp", "-a", f"/buckets/{own}", f"/buckets/0{own}")
    with cluster.gateway(gateway.key) as started:
        log = cluster.home / f"gateway-{started.host.split(':')[1]}.log"
        wait_until("the gateway has made its first pass", lambda: "applied the lifecycle rules" in log.read_text())
    assert keys_of(alice, own) == ["old/of-root/k", "t2", "t3", "u"]
    assert len(keys_of(alice, f"0{own}")) == 6
    alice.abort_multipart_upload(**upload)
    alice.delete_bucket_lifecycle(Bucket=own)
    with refused("NoSuchLifecycleConfiguration"):
        alice.get_bucket_lifecycle_configuration(Bucket=own)


def test_lifecycle_rules_remove_only_the_directories_that_s3_made(cluster, gateway, s3, bucket, mounted):
    (mounted / "spool/incoming").mkdir(parents=True)
    for key in "uploaded/", "implicit/k":
        s3.put_object(Bucket=bucket, Key=key)
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    with cluster.gateway(gateway.key) as started:
        log = cluster.home / f"gateway-{started.host.split(':')[1]}.log"
        wait_until("the pass has ended", lambda: bucket in log.read_text())
    assert (keys_of(s3, bucket), os.listdir(mounted)) == (["spool/incoming/"], ["spool"])


def test_responses_about_lifecycle_rules_name_the_minimum_size_of_transitions(s3, bucket):
    field = "TransitionDefaultMinimumObjectSize"
    rules = {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
    for options in {field: "varies_by_storage_class"}, {}:
        put = s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules, **options)
        got = s3.get_bucket_lifecycle_configuration(Bucket=bucket)
        assert put[field] == got[field] == options.get(field, "all_storage_classes_128K")
    with refused("InvalidArgument"):
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules, **{field: "other"})


def test_bad_lifecycle_rules_are_refused(s3, bucket):
    rule = {"ID": "a", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    for code, rules in [
        ("InvalidArgument", [rule, rule]),
        ("InvalidArgument", [{**rule, "Expiration": {"Days": 0}}]),
        ("InvalidArgument", [{**rule, "Expiration": {"Date": "2020-01-01T12:00:00Z"}}]),
        ("MalformedXML", [{**rule, "Status": "on"}]),
        ("NotImplemented", [{**rule, "Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}]),
    ]:
        with refused(code):
            s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})


def test_a_lifecycle_pass_stops_when_its_rules_are_deleted(cluster, gateway, s3, bucket, mounted):
    for number in range(900):
        (mounted / str(number)).touch()
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    with cluster.gateway(gateway.key) as started:
        wait_until("the pass has begun", lambda: not (mounted / "0").exists())
        os.kill(started.pid, signal.SIGSTOP)
        try:
            s3.delete_bucket_lifecycle(Bucket=bucket)
            left = len(keys_of(s3, bucket))
        finally:
            os.kill(started.pid, signal.SIGCONT)
        log = cluster.home / f"gateway-{started.host.split(':')[1]}.log"
        wait_until("the pass has ended", lambda: bucket in log.read_text())
    assert len(keys_of(s3, bucket)) >= left - 8
