"""The servers under test, each configured to acknowledge a write only when it is durable.

Their logs and snapshots are small, so that they rotate and compact files during a short test. They listen on loopback.
"""

import base64
import json
import os
import signal
import socket
import subprocess
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import cassandra.cluster
import kafka
import kazoo.client
import pg8000.native
import pika
import redis

from processes import DEADLINE_S, free_ports, kill, wait_until, with_descendants

HOST = "127.0.0.1"
# A write that has no answer after this time counts as not acknowledged.
TIMEOUT_S = 30

Records = list[tuple[str, bytes]]


class Server(ABC):
    # The file that the server locks, below its data directory. A server does not start while a dead mount holds it.
    lock_file: str | None = None
    stop_signal = signal.SIGTERM
    JAVA = "java"

    def __init__(self, data: Path, local: Path) -> None:
        """`data` is on the mount. `local` is for configuration and output."""
        self.data, self.local, self.log = data, local, local / "output.log"
        self.port, self.second_port, self.third_port = free_ports(3)
        self.process: subprocess.Popen[bytes] | None = None
        self.env = {**os.environ, "HOME": str(local), "PATH": f"{os.environ['SERVER_PROGRAMS']}:{os.environ['PATH']}"}

    @abstractmethod
    def command(self) -> list[object]:
        """Runs the server in the foreground."""

    @abstractmethod
    def connect(self) -> AbstractContextManager[Any]:
        """Fails unless the server is ready."""

    @abstractmethod
    def put(self, client: Any, key: str, value: bytes) -> None:
        """Returns when the server has acknowledged the record as durable."""

    @abstractmethod
    def read(self, client: Any) -> Records:
        """All stored records."""

    def prepare(self) -> None:
        """Runs before the first start."""

    def create(self, client: Any) -> None:
        """Creates the table, topic or queue."""

    def spawn(self, command: list[object]) -> subprocess.Popen[bytes]:
        with self.log.open("a") as log:
            words = [str(word) for word in command]
            return subprocess.Popen(words, stdout=log, stderr=log, cwd=self.local, env=self.env)

    def run(self, command: list[object]) -> None:
        assert self.spawn(command).wait(DEADLINE_S) == 0, self.log_tail()

    def log_tail(self) -> str:
        return self.log.read_text(errors="replace")[-4000:]

    def write_config(self, name: str, text: str) -> Path:
        (self.local / name).write_text("".join(f"{line.strip()}\n" for line in text.strip().splitlines()))
        return self.local / name

    def java(self, *args: object) -> list[object]:
        jars = os.environ[f"{type(self).__name__.upper()}_CLASS_PATH"]
        flags = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m", f"-Djava.io.tmpdir={self.local}"]
        return [self.JAVA, *flags, "-cp", jars, *args]

    def start(self) -> None:
        self.process = process = self.spawn(self.command())

        def is_ready() -> bool:
            assert process.poll() is None, f"the server ended with {process.returncode}:\n{self.log_tail()}"
            # Each client library has its own exceptions.
            with suppress(Exception), socket.create_connection((HOST, self.port)), self.connect():
                return True
            return False

        wait_until("the server is ready", is_ready)

    def stop(self) -> None:
        if self.process and self.process.poll() is None:
            self.process.send_signal(self.stop_signal)
            try:
                self.process.wait(DEADLINE_S)
            finally:
                if self.process.poll() is None:
                    kill(with_descendants(self.process.pid))


class PostgreSQL(Server):
    stop_signal = signal.SIGINT
    # PostgreSQL refuses to run as root. In this user namespace, the caller only appears to be another user.
    UNPRIVILEGED = ("unshare", "--map-user=65534", "--map-group=65534")

    def prepare(self) -> None:
        options = ["--username=test", "--auth=trust", "--data-checksums", "--wal-segsize=1", "--locale=C"]
        self.run([*self.UNPRIVILEGED, "initdb", *options, self.data])

    def command(self) -> list[object]:
        settings = ["--unix_socket_directories=", "--shared_buffers=1MB", "--min_wal_size=2MB", "--max_wal_size=2MB"]
        return [*self.UNPRIVILEGED, "postgres", "-D", self.data, "-h", HOST, "-p", self.port, *settings]

    def connect(self) -> AbstractContextManager[Any]:
        return pg8000.native.Connection("test", host=HOST, port=self.port, database="postgres", timeout=TIMEOUT_S)

    def create(self, client: Any) -> None:
        client.run("create table records (key text primary key, value bytea)")
        client.run("create extension amcheck")

    def put(self, client: Any, key: str, value: bytes) -> None:
        client.run("insert into records values (:key, :value)", key=key, value=value)

    def read(self, client: Any) -> Records:
        client.run("select bt_index_check('records_pkey', heapallindexed => true)")
        return [(key, value) for key, value in client.run("select key, value from records")]


class Redis(Server):
    def command(self) -> list[object]:
        log = ["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-min-size", "256kb"]
        return ["redis-server", "--bind", HOST, "--port", self.port, "--dir", self.data, "--save", "", *log]

    @contextmanager
    def connect(self) -> Iterator[Any]:
        with redis.Redis(HOST, self.port, socket_timeout=TIMEOUT_S, retry=None) as client:
            client.dbsize()
            yield client

    def put(self, client: Any, key: str, value: bytes) -> None:
        assert client.hset("records", key, value) == 1

    def read(self, client: Any) -> Records:
        return [(key.decode(), value) for key, value in client.hgetall("records").items()]


class Etcd(Server):
    lock_file = "member/snap/db"

    def command(self) -> list[object]:
        client, peer = f"http://{HOST}:{self.port}", f"http://{HOST}:{self.second_port}"
        clients = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
        peers = [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        peers.append(f"--initial-cluster=default={peer}")
        return [os.environ["ETCD_PROGRAM"], f"--data-dir={self.data}", "--snapshot-count=100", *clients, *peers]

    @contextmanager
    def connect(self) -> Iterator[Any]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def call(method: str, **fields: bytes) -> Any:
            body = json.dumps({name: base64.b64encode(field).decode() for name, field in fields.items()}).encode()
            with opener.open(f"http://{HOST}:{self.port}/v3/kv/{method}", body, TIMEOUT_S) as response:
                return json.load(response)

        call("range", key=b"ready")
        yield call

    def put(self, client: Any, key: str, value: bytes) -> None:
        assert "revision" in client("put", key=key.encode(), value=value)["header"]

    def read(self, client: Any) -> Records:
        pairs = client("range", key=b"\0", range_end=b"\0").get("kvs", [])
        return [(base64.b64decode(pair["key"]).decode(), base64.b64decode(pair["value"])) for pair in pairs]


class ZooKeeper(Server):
    def command(self) -> list[object]:
        settings = f"""
            dataDir={self.data}
            clientPortAddress={HOST}
            clientPort={self.port}
            admin.enableServer=false
            snapCount=200
            preAllocSize=1024
        """
        return self.java("org.apache.zookeeper.server.ZooKeeperServerMain", self.write_config("zoo.cfg", settings))

    @contextmanager
    def connect(self) -> Iterator[Any]:
        client = kazoo.client.KazooClient(f"{HOST}:{self.port}", timeout=TIMEOUT_S)
        client.start()
        try:
            yield client
        finally:
            client.stop()
            client.close()

    def create(self, client: Any) -> None:
        client.create("/records")

    def put(self, client: Any, key: str, value: bytes) -> None:
        client.create_async(f"/records/{key}", value).get(timeout=TIMEOUT_S)

    def read(self, client: Any) -> Records:
        return [(key, client.get(f"/records/{key}")[0]) for key in client.get_children("/records")]


class Kafka(Server):
    lock_file = ".lock"

    def prepare(self) -> None:
        settings = f"""
            process.roles=broker,controller
            node.id=1
            listeners=PLAINTEXT://{HOST}:{self.port},CONTROLLER://{HOST}:{self.second_port}
            controller.listener.names=CONTROLLER
            controller.quorum.voters=1@{HOST}:{self.second_port}
            log.dirs={self.data}
            log.flush.interval.messages=1
            log.segment.bytes=1048576
            log.cleaner.dedupe.buffer.size=2097152
        """
        config = self.write_config("server.properties", settings)
        self.run(self.java("kafka.tools.StorageTool", "format", "-t", "ZGZzLWNvbXBhdC1rYWZrYQ", "-c", config))

    def command(self) -> list[object]:
        return self.java("kafka.Kafka", self.local / "server.properties")

    @contextmanager
    def connect(self) -> Iterator[Any]:
        options = {"acks": "all", "enable_idempotence": False, "retries": 0, "max_block_ms": 1000 * TIMEOUT_S}
        producer = kafka.KafkaProducer(bootstrap_servers=f"{HOST}:{self.port}", **options)
        try:
            # This creates the topic.
            producer.partitions_for("records")
            with closing(kafka.KafkaConsumer(bootstrap_servers=f"{HOST}:{self.port}")) as consumer:
                partition = kafka.TopicPartition("records", 0)
                yield producer, consumer, partition, consumer.end_offsets([partition])[partition]
        finally:
            producer.close(timeout=0)

    def put(self, client: Any, key: str, value: bytes) -> None:
        client[0].send("records", key=key.encode(), value=value).get(TIMEOUT_S)

    def read(self, client: Any) -> Records:
        _, consumer, partition, end = client
        consumer.assign([partition])
        consumer.seek(partition, 0)
        records: Records = []

        def has_all() -> bool:
            records.extend((record.key.decode(), record.value) for record in consumer.poll(1000).get(partition, []))
            return len(records) >= end

        wait_until("the topic is read", has_all)
        return records


class RabbitMQ(Server):
    """With a quorum queue, because a classic queue confirms messages that it has not synced."""

    def prepare(self) -> None:
        settings = f"""
            listeners.tcp.1 = {HOST}:{self.port}
            distribution.listener.interface = {HOST}
            raft.wal_max_size_bytes = 1048576
        """
        self.env.update(
            # RabbitMQ starts a helper VM that does not read its configuration.
            ERL_AFLAGS="-kernel inet_dist_use_interface {127,0,0,1}",
            ERL_EPMD_ADDRESS=HOST,
            ERL_EPMD_PORT=str(self.second_port),
            RABBITMQ_DIST_PORT=str(self.third_port),
            RABBITMQ_NODENAME="test@localhost",
            RABBITMQ_CONFIG_FILE=str(self.write_config("rabbitmq.conf", settings)),
            RABBITMQ_ENABLED_PLUGINS_FILE=str(self.write_config("plugins", "[].")),
            RABBITMQ_MNESIA_BASE=str(self.data),
            RABBITMQ_LOG_BASE=str(self.local),
            RABBITMQ_LOGS="-",
            RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="+sbwt none +sbwtdcpu none +sbwtdio none",
        )
        # Erlang would otherwise start its port mapper as a daemon, which outlives the test.
        self.port_mapper = self.spawn(["epmd"])

    def command(self) -> list[object]:
        return ["rabbitmq-server"]

    def stop(self) -> None:
        try:
            super().stop()
        finally:
            kill([self.port_mapper.pid])

    @contextmanager
    def connect(self) -> Iterator[Any]:
        with pika.BlockingConnection(pika.ConnectionParameters(HOST, self.port, heartbeat=0)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def create(self, client: Any) -> None:
        client.queue_declare("records", durable=True, arguments={"x-queue-type": "quorum"})
        # RabbitMQ stores the name of a new queue on a timer, and cannot recover the queue without it.
        (names,) = self.data.glob("*/quorum/*/names.dets")
        wait_until("the queue's name is written", lambda: b"%2F_records" in names.read_bytes())
        with names.open("rb") as file:
            os.fsync(file.fileno())

    def put(self, client: Any, key: str, value: bytes) -> None:
        properties = pika.BasicProperties(message_id=key, delivery_mode=pika.DeliveryMode.Persistent)
        client.basic_publish("", "records", value, properties, mandatory=True)

    def read(self, client: Any) -> Records:
        """The messages return to the queue, because the client does not acknowledge them."""
        records: Records = []
        while (message := client.basic_get("records"))[0]:
            records.append((message[1].message_id, message[2]))
        return records


class Cassandra(Server):
    # Cassandra 5.0 installs a security manager, which Java 25 refuses.
    JAVA = "/usr/lib/jvm/default-java/bin/java"
    EXPORTS = ("java.base/jdk.internal.misc", "java.base/jdk.internal.ref", "java.rmi/sun.rmi.registry")
    OPENS = ("java.io", "java.lang", "java.lang.reflect", "java.nio", "java.util", "java.util.concurrent")
    OPENS += ("java.util.concurrent.atomic", "jdk.internal.ref", "sun.nio.ch")

    def command(self) -> list[object]:
        seeds = [{"seeds": f"{HOST}:{self.second_port}"}]
        settings = {
            "commitlog_sync": "batch",
            "commitlog_segment_size": "1MiB",
            "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
            "endpoint_snitch": "SimpleSnitch",
            "seed_provider": [{"class_name": "org.apache.cassandra.locator.SimpleSeedProvider", "parameters": seeds}],
            "num_tokens": 1,
            "listen_address": HOST,
            "rpc_address": HOST,
            "storage_port": self.second_port,
            "native_transport_port": self.port,
            **{f"{kind}request_timeout": f"{TIMEOUT_S}s" for kind in ("", "read_", "range_", "write_")},
        }
        # JSON is valid YAML.
        config = self.write_config("cassandra.yaml", json.dumps(settings))
        logging = """
            <configuration>
            <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
            <encoder><pattern>%d %p %c{0}: %m%n</pattern></encoder>
            </appender>
            <root level="INFO"><appender-ref ref="out"/></root>
            </configuration>
        """
        agent = next(jar for jar in os.environ["CASSANDRA_CLASS_PATH"].split(":") if "/jamm-" in jar)
        return self.java(
            f"-javaagent:{agent}",
            *(f"--add-exports={package}=ALL-UNNAMED" for package in self.EXPORTS),
            *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in self.OPENS),
            f"-Dcassandra.config={config.as_uri()}",
            f"-Dcassandra.storagedir={self.data}",
            f"-Dlogback.configurationFile={self.write_config('logback.xml', logging)}",
            "-Dcassandra-foreground=yes",
            "-Dcassandra.skip_wait_for_gossip_to_settle=0",
            "org.apache.cassandra.service.CassandraDaemon",
        )

    @contextmanager
    def connect(self) -> Iterator[Any]:
        options = {"protocol_version": 5, "schema_metadata_enabled": False, "control_connection_timeout": TIMEOUT_S}
        with cassandra.cluster.Cluster([HOST], self.port, connect_timeout=TIMEOUT_S, **options) as cluster:
            session = cluster.connect()
            session.default_timeout = TIMEOUT_S
            yield session

    def create(self, client: Any) -> None:
        client.execute("create keyspace test with replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
        table = "test.records (key text primary key, value blob)"
        client.execute(f"create table {table} with memtable_flush_period_in_ms = 1000")

    def put(self, client: Any, key: str, value: bytes) -> None:
        client.execute("insert into test.records (key, value) values (%s, %s)", (key, value))

    def read(self, client: Any) -> Records:
        return [(row.key, row.value) for row in client.execute("select key, value from test.records")]
