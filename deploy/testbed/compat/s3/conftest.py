import os
import uuid

import pytest

from bed import FILES, Cluster, run

# No client may find other credentials, another endpoint or a proxy.
for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
    del os.environ[name]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
# The tests that need the trash turn it on.
os.environ["DFS_TEST_NO_TRASH"] = "true"


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    cluster.dfs("down")


@pytest.fixture(scope="session")
def gateway(cluster):
    return cluster.up("--namenodes", 1, "--datanodes", 1, "--replication", 1, "--hdfs", "--mount", cluster.mount)


@pytest.fixture(scope="session")
def tls_gateway(cluster, gateway):
    cert, key = cluster.home / "s3.pem", cluster.home / "s3.key"
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    run("openssl", *request.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key)
    with cluster.gateway(gateway.key, "--s3-cert", cert, "--s3-key", key, ca=cert) as second:
        yield second


@pytest.fixture(scope="session")
def s3(gateway):
    return gateway.client()


@pytest.fixture(scope="session")
def tls(tls_gateway):
    """A client of a second gateway. Over HTTPS, boto3 sends chunked bodies with trailing checksums."""
    return tls_gateway.client()


@pytest.fixture(params=["s3", "tls"])
def either(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def bucket(s3):
    name = f"b-{uuid.uuid4().hex}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def mounted(cluster, bucket):
    return cluster.mount / "buckets" / bucket


@pytest.fixture(scope="session")
def alice(cluster, gateway):
    return gateway.client(cluster.add_key("1601:1601", "--groups", "77"))


@pytest.fixture(scope="session")
def bob(cluster, gateway):
    return gateway.client(cluster.add_key("1602:1602", "--groups", "77"))


@pytest.fixture
def own(alice):
    """A bucket of the user alice."""
    name = f"a-{uuid.uuid4().hex}"
    alice.create_bucket(Bucket=name)
    return name


@pytest.fixture
def tree(tmp_path):
    for name, size in FILES.items():
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / name).write_bytes(os.urandom(size))
    return tmp_path / "tree"
