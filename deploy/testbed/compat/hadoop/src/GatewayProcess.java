import java.io.IOException;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.conf.Configuration;

/** A gateway that a test starts and stops. It keeps its ports across restarts. */
final class GatewayProcess implements AutoCloseable {
  private final Socket rpc = reservePort();
  private final Socket data = reservePort();
  private final ProcessBuilder builder = new ProcessBuilder().inheritIO();
  private Process process;

  GatewayProcess() throws IOException {
    this(System.getenv("DFS_CLUSTER"));
  }

  GatewayProcess(String clusterFile) throws IOException {
    builder.environment().put("DFS_CLUSTER", clusterFile);
  }

  String rpc() {
    return "127.0.0.1:" + rpc.getLocalPort();
  }

  String data() {
    return "127.0.0.1:" + data.getLocalPort();
  }

  void start(String... flags) throws Exception {
    builder.command(System.getenv("DFS_PROGRAM"), "gateway", "--hdfs=" + rpc(), "--hdfs-data=" + data(),
        "--hdfs-block-mib=1", "--hdfs-superuser=hdfs").command().addAll(List.of(flags));
    startAgain();
  }

  /** Returns when the gateway listens, because Hadoop's client retries a refused connection only with failover. */
  void startAgain() throws Exception {
    process = builder.start();
    Instant deadline = Instant.now().plusSeconds(60);
    while (true) {
      try {
        new Socket("127.0.0.1", rpc.getLocalPort()).close();
        new Socket("127.0.0.1", data.getLocalPort()).close();
        return;
      } catch (ConnectException refused) {
        if (!process.isAlive() || Instant.now().isAfter(deadline)) {
          throw new IOException("the gateway does not listen at " + rpc(), refused);
        }
        Thread.sleep(20);
      }
    }
  }

  String mappedFiles() throws IOException {
    return Files.readString(Path.of("/proc/" + process.pid() + "/maps"));
  }

  void kill() throws InterruptedException {
    process.destroyForcibly().waitFor();
  }

  /** Sends SIGTERM, and returns the exit code. */
  int stop() throws InterruptedException {
    process.destroy();
    return process.waitFor();
  }

  @Override
  public void close() throws Exception {
    try (rpc; data) {
      if (process != null) {
        kill();
      }
    }
  }

  /** Makes these RPC addresses an HA name service, and that the default file system. */
  static Configuration nameService(Configuration conf, String... addresses) {
    List<String> names = new ArrayList<>();
    for (String address : addresses) {
      String name = "g" + names.size();
      conf.set("dfs.namenode.rpc-address.dfs." + name, address);
      names.add(name);
    }
    conf.set("fs.defaultFS", "hdfs://dfs");
    conf.set("dfs.nameservices", "dfs");
    conf.set("dfs.ha.namenodes.dfs", String.join(",", names));
    conf.set("dfs.client.failover.proxy.provider.dfs",
        "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider");
    // The tests rely on the order.
    conf.setBoolean("dfs.client.failover.random.order", false);
    return conf;
  }

  /** A bound socket that does not listen. Its port refuses connections until a gateway, which may share it, listens. */
  static Socket reservePort() throws IOException {
    Socket socket = new Socket();
    socket.setReuseAddress(true);
    socket.bind(new InetSocketAddress("127.0.0.1", 0));
    return socket;
  }
}
