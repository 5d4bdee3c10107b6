import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.function.UnaryOperator;
import org.apache.hadoop.net.NetUtils;

/** Forwards connections to a port of a test's gateway, and keeps their bytes. */
final class Recorder implements AutoCloseable {
  final ByteArrayOutputStream sent = new ByteArrayOutputStream();
  final ByteArrayOutputStream received = new ByteArrayOutputStream();
  /** Applies to what the client sends. */
  volatile UnaryOperator<byte[]> change = bytes -> bytes;
  private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());

  Recorder(String target) throws IOException {
    new Thread(() -> {
      try {
        while (true) {
          Socket client = listener.accept();
          Socket server = connect(target);
          new Thread(() -> copy(client, server, sent)).start();
          new Thread(() -> copy(server, client, received)).start();
        }
      } catch (IOException closed) {
        // The test is over.
      }
    }).start();
  }

  String address() {
    return "127.0.0.1:" + listener.getLocalPort();
  }

  boolean saw(String text) {
    return (sent.toString(StandardCharsets.ISO_8859_1) + received.toString(StandardCharsets.ISO_8859_1)).contains(text);
  }

  /** Sends the bytes on a new connection, and returns all that the gateway answers. */
  static String exchange(String address, byte[] request) throws IOException {
    try (Socket socket = connect(address)) {
      socket.getOutputStream().write(request);
      socket.shutdownOutput();
      return new String(socket.getInputStream().readAllBytes(), StandardCharsets.ISO_8859_1);
    }
  }

  private static Socket connect(String address) throws IOException {
    Socket socket = new Socket();
    socket.connect(NetUtils.createSocketAddr(address));
    socket.setSoTimeout(60_000);
    return socket;
  }

  private void copy(Socket from, Socket to, ByteArrayOutputStream record) {
    try (from; to) {
      byte[] buffer = new byte[65_536];
      for (int length; (length = from.getInputStream().read(buffer)) > 0;) {
        byte[] bytes = Arrays.copyOf(buffer, length);
        record.write(bytes);
        to.getOutputStream().write(record == sent ? change.apply(bytes) : bytes);
      }
    } catch (IOException closed) {
      // One side has closed the connection.
    }
  }

  @Override
  public void close() throws IOException {
    listener.close();
  }
}
