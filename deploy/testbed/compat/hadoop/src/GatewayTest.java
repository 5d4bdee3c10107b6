import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.net.URI;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.Callable;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.ipc.RemoteException;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.TestInfo;

/** Gives each test a directory, and the superuser's clients of the gateways A and B. */
abstract class GatewayTest {
  static final int BLOCK = 1 << 20;
  static DistributedFileSystem a;
  static DistributedFileSystem b;
  static FileSystem web;
  Path dir;
  Path file;
  /** The Kerberos suite replaces these two, to repeat a test with its own flags and credentials. */
  static Starter starter = GatewayProcess::start;
  static Connector connector = FileSystem::newInstance;

  interface Starter {
    void start(GatewayProcess gateway, String... flags) throws Exception;
  }

  interface Connector {
    FileSystem connect(Configuration conf) throws IOException;
  }

  @BeforeAll
  static void connect() throws Exception {
    a = client("A", "hdfs");
    b = client("B", "hdfs");
    web = FileSystem.get(Main.configuration(Main.gateway("webhdfs", "B")));
  }

  @BeforeEach
  void makeDirectory(TestInfo test) throws IOException {
    dir = new Path("/gateways/" + test.getTestMethod().orElseThrow().getName());
    file = new Path(dir, "file");
    a.mkdirs(dir);
  }

  /** A client that fails over between these RPC addresses, beginning with the first. */
  static DistributedFileSystem failingOver(String... addresses) throws IOException {
    Configuration conf = GatewayProcess.nameService(Main.configuration(URI.create("file:///")), addresses);
    return (DistributedFileSystem) connector.connect(conf);
  }

  /** A new client, which is a lease holder of its own. */
  static DistributedFileSystem client(String gateway, String user) throws Exception {
    URI uri = Main.gateway("hdfs", gateway);
    return (DistributedFileSystem) FileSystem.newInstance(uri, Main.configuration(uri), user);
  }

  static DistributedFileSystem client(GatewayProcess gateway, String user) throws Exception {
    URI uri = URI.create("hdfs://" + gateway.rpc());
    return (DistributedFileSystem) FileSystem.newInstance(uri, Main.configuration(uri), user);
  }

  java.nio.file.Path mounted(String name) {
    return java.nio.file.Path.of(System.getenv("DFS_MOUNT") + dir, name);
  }

  /** Runs a command of dfs, which must succeed. */
  static void dfs(String clusterFile, String... arguments) throws Exception {
    ProcessBuilder builder = new ProcessBuilder(System.getenv("DFS_PROGRAM"), "--cluster=" + clusterFile).inheritIO();
    builder.command().addAll(List.of(arguments));
    assertThat(builder.start().waitFor()).as("%s", builder.command()).isZero();
  }

  static void await(String what, Callable<Boolean> holds) throws Exception {
    Instant deadline = Instant.now().plusSeconds(60);
    while (!holds.call()) {
      assertThat(Instant.now()).as("waiting until " + what).isBefore(deadline);
      Thread.sleep(20);
    }
  }

  static void assertRemote(String exception, Callable<?> call) {
    assertThatThrownBy(call::call).isInstanceOfSatisfying(
        RemoteException.class, remote -> assertThat(remote.getClassName()).endsWith(exception));
  }

  static void write(FileSystem fs, Path path, byte[] data) throws IOException {
    try (FSDataOutputStream out = fs.create(path)) {
      out.write(data);
    }
  }

  static byte[] read(FileSystem fs, Path path) throws IOException {
    try (FSDataInputStream in = fs.open(path)) {
      return in.readAllBytes();
    }
  }
}
