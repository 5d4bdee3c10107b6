import static org.assertj.core.api.Assertions.assertThat;

import java.io.File;
import java.io.IOException;
import java.net.DatagramPacket;
import java.net.DatagramSocket;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.URI;
import java.nio.file.Files;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.ipc.RemoteException;
import org.junit.jupiter.api.Test;

/** A gateway that loses the namenodes while another gateway has them. */
public final class Partitions extends GatewayTest {
  @Test
  void callsAndStreamsLeaveAGatewayThatIsCutOffUntilItReturns() throws Exception {
    File direct = new File(System.getenv("DFS_SMALL_CLUSTER"));
    File relayed = new File(direct.getParent(), "relayed.toml");
    String config = Files.readString(direct.toPath());
    Matcher port = Pattern.compile("(?s)(\\[\\[namenodes]].*?addr = \"127.0.0.1:)(\\d+)").matcher(config);
    assertThat(port.find()).isTrue();
    try (Relay relay = new Relay(Integer.parseInt(port.group(2)));
        GatewayProcess lost = new GatewayProcess(relayed.getPath());
        GatewayProcess healthy = new GatewayProcess(direct.getPath())) {
      Files.writeString(relayed.toPath(),
          config.substring(0, port.start(2)) + relay.socket.getLocalPort() + config.substring(port.end(2)));
      starter.start(lost, "--hdfs-peer=" + healthy.data());
      starter.start(healthy, "--hdfs-peer=" + lost.data());
      FileSystem fs = failingOver(lost.rpc(), healthy.rpc());
      FileSystem bound = connector.connect(Main.configuration(URI.create("hdfs://" + lost.rpc())));
      FSDataOutputStream out = fs.create(file);
      out.writeBytes("before,");
      out.hflush();
      Path renamed = new Path(dir, "renamed");
      // With the path in its cache, the gateway sends the rename at once, and the leader applies it.
      assertThat(fs.exists(file)).isTrue();
      relay.dropsReplies = true;
      assertThat(fs.rename(file, renamed)).isTrue();
      out.writeBytes("after");
      out.close();
      assertThat(new String(read(fs, renamed))).isEqualTo("before,after");
      assertRemote("StandbyException", () -> bound.exists(renamed));

      relay.dropsReplies = false;
      await("the gateway serves again", () -> {
        try {
          return bound.exists(renamed);
        } catch (RemoteException standby) {
          return false;
        }
      });
      assertThat(bound.exists(file)).isFalse();
    }
  }

  /** Forwards the datagrams between one client and a port on loopback. */
  private static final class Relay implements AutoCloseable {
    final DatagramSocket socket = new DatagramSocket(new InetSocketAddress("127.0.0.1", 0));
    volatile boolean dropsReplies;

    Relay(int port) throws IOException {
      new Thread(() -> forward(new InetSocketAddress("127.0.0.1", port))).start();
    }

    private void forward(SocketAddress server) {
      SocketAddress client = null;
      byte[] buffer = new byte[65_536];
      try {
        while (true) {
          DatagramPacket packet = new DatagramPacket(buffer, buffer.length);
          socket.receive(packet);
          boolean isReply = packet.getSocketAddress().equals(server);
          client = isReply ? client : packet.getSocketAddress();
          if (!isReply || !dropsReplies) {
            packet.setSocketAddress(isReply ? client : server);
            socket.send(packet);
          }
        }
      } catch (IOException closed) {
        // The test is over.
      }
    }

    @Override
    public void close() {
      socket.close();
    }
  }
}
