"""CORS and uploads by HTML form."""

import os

import pytest
from urllib3 import encode_multipart_formdata

from bed import MIB, keys_of, read, refused


def form(fields, data=b"data"):
    body, kind = encode_multipart_formdata([*fields.items(), ("file", ("a; b.txt", data)), ("submit", "ignored")])
    return body, {"content-type": kind}


def test_cors_rules_decide_preflights_and_label_responses(gateway, s3, bucket):
    def preflight(origin="https://app.example.test", method="PUT", names="X-Amz-Meta-A, content-type"):
        asked = {"origin": origin, "access-control-request-method": method, "access-control-request-headers": names}
        response, _ = gateway.exchange("OPTIONS", f"/{bucket}/k", b"", asked)
        return response.status, response.headers["access-control-allow-origin"]

    assert preflight() == (403, None)
    rule = {"AllowedOrigins": ["https://*.example.test"], "AllowedMethods": ["PUT"], "ExposeHeaders": ["ETag"]}
    rule |= {"AllowedHeaders": ["x-amz-*", "Content-Type"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    for bad in {"AllowedMethods": ["PATCH"]}, {"AllowedOrigins": ["*a*"]}, {"ExposeHeaders": ["a\nb"]}:
        with refused("InvalidRequest"):
            s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule | bad]})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == [rule]
    assert preflight() == (200, "https://app.example.test")
    for other in {"origin": "https://app.example.test.other"}, {"method": "DELETE"}, {"names": "range"}:
        assert preflight(**other) == (403, None)
    response, _ = gateway.exchange("PUT", f"/{bucket}/k", b"", {"origin": "https://app.example.test"})
    assert (response.status, response.headers["access-control-expose-headers"]) == (403, "ETag")
    s3.delete_bucket_cors(Bucket=bucket)
    assert preflight() == (403, None)


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_form_uploads_a_file(gateway, s3, bucket, version):
    def post(fields, data=b""):
        conditions = [{name: value} for name, value in fields.items()]
        signed = signer.generate_presigned_post(bucket, "up/${filename}", fields, conditions)
        return gateway.exchange("POST", signed["url"], *form(signed["fields"], data))

    signer, data = gateway.client(signature_version=version), os.urandom(MIB + 17)
    tagging = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    response, _ = post({"Content-Type": "a/b", "x-amz-meta-a": "b", "tagging": tagging}, data)
    assert response.status == 204
    got = s3.get_object(Bucket=bucket, Key="up/a; b.txt")
    assert (got["Body"].read(), got["ETag"]) == (data, response.headers["etag"])
    assert (got["ContentType"], got["Metadata"], got["TagCount"]) == ("a/b", {"a": "b"}, 1)
    assert b"<Key>up/a; b.txt</Key>" in post({"success_action_status": "201"})[1]
    response, _ = post({"success_action_redirect": "https://app.test/?a=1"})
    assert response.headers["location"].startswith(f"https://app.test/?a=1&bucket={bucket}&key=up/a%3B%20b.txt&etag=")
    assert post({"x-amz-server-side-encryption": "AES256"})[0].status == 501


def test_a_form_uploads_only_what_its_policy_allows(gateway, s3, bob, bucket, own):
    def fields(signer, **options):
        sizes = [["content-length-range", 2, 4]]
        return signer.generate_presigned_post(bucket, "k", Conditions=sizes, **options)["fields"]

    signed = fields(gateway.client(signature_version="s3v4"))
    body, headers = form(signed)
    for code, request in [
        ("EntityTooSmall", form(signed, b"1")),
        ("EntityTooLarge", form(signed, b"12345")),
        ("AccessDenied", form({**signed, "key": "other"})),
        ("AccessDenied", form({**signed, "acl": "public-read"})),
        ("AccessDenied", form({"key": "k"})),
        ("AccessDenied", form(fields(s3, ExpiresIn=-5))),
        ("AccessDenied", form(fields(bob))),
        ("SignatureDoesNotMatch", form({**signed, "policy": fields(s3)["policy"]})),
        ("SignatureDoesNotMatch", form({**signed, "x-amz-signature": ""})),
        ("MalformedPOSTRequest", form({**signed, "KEY": "other"})),
        ("MalformedPOSTRequest", (body[: body.index(b"\r\n\r\ndata") + 8], headers)),
        ("MaxPostPreDataLengthExceededError", form({**signed, "x-ignore-a": "x" * 21_000})),
    ]:
        assert gateway.send("POST", f"/{bucket}", *request)[1] == code
    assert gateway.send("POST", f"/{own}", *form({**signed, "bucket": bucket})) == (403, "AccessDenied")
    assert keys_of(s3, bucket) == keys_of(s3, own) == []
    assert (gateway.send("POST", f"/{bucket}", body, headers)[0], read(s3, bucket, "k")) == (204, b"data")
