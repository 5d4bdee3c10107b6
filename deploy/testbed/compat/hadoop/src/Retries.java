import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.EnumSet;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.XAttrSetFlag;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.junit.jupiter.api.Test;

/** Calls whose first attempt goes to gateway A, and whose retry goes to gateway B. */
public final class Retries extends GatewayTest {
  private interface Call<T> {
    T on(DistributedFileSystem fs) throws Exception;
  }

  @Test
  void renamesAndDeletionsSucceedAlthoughTheirRepliesAreLost() throws Exception {
    Path other = new Path(dir, "other");
    write(a, file, "1".getBytes());
    assertThat(Retries.<Boolean>losingReply(fs -> fs.rename(file, other))).isTrue();
    losingReply(fs -> { fs.rename(other, file, Rename.NONE); return null; });
    write(a, other, "2".getBytes());
    losingReply(fs -> { fs.concat(file, new Path[] {other}); return null; });
    assertThat(new String(read(b, file))).isEqualTo("12");
    assertThat(Retries.<Boolean>losingReply(fs -> fs.delete(file, false))).isTrue();
    assertThat(Retries.<Boolean>losingReply(fs -> fs.delete(file, false))).isFalse();
    write(a, file, "3".getBytes());
    assertThat(Retries.<Boolean>losingReply(fs -> fs.delete(dir, true))).isTrue();
  }

  @Test
  void writersAndAttributesSurviveLostReplies() throws Exception {
    Path deep = new Path(dir, "new/parents/file");
    for (Call<FSDataOutputStream> open : List.<Call<FSDataOutputStream>>of(fs -> fs.create(deep, false), fs -> fs.append(deep))) {
      try (FSDataOutputStream out = losingReply(open)) {
        out.writeBytes("ab");
      }
    }
    assertThat(new String(read(b, deep))).isEqualTo("abab");
    losingReply(fs -> { fs.setXAttr(deep, "user.k", new byte[1], EnumSet.of(XAttrSetFlag.CREATE)); return null; });
    losingReply(fs -> { fs.removeXAttr(deep, "user.k"); return null; });
  }

  @Test
  void aRetryDoesNotUndoWhatAnotherClientDidMeanwhile() throws Exception {
    write(a, file, "abc".getBytes());
    assertThatThrownBy(() -> losingReply(fs -> fs.truncate(file, 4))).hasMessageContaining("larger file size");
    for (Call<Boolean> call : List.<Call<Boolean>>of(fs -> fs.truncate(file, 1), fs -> fs.delete(file, false))) {
      try (Attempt<Boolean> first = new Attempt<>(call)) {
        first.deliver();
        write(b, file, "later".getBytes());
        assertThat(first.retry()).isTrue();
      }
      assertThat(new String(read(a, file))).isEqualTo("later");
    }
  }

  @Test
  void anAttemptThatArrivesAfterItsRetryChangesNothing() throws Exception {
    try (Attempt<Boolean> first = new Attempt<>(fs -> fs.delete(file, false))) {
      assertThat(first.retry()).isFalse();
      write(b, file, "later".getBytes());
      first.deliver();
    }
    assertThat(b.exists(file)).isTrue();
  }

  @Test
  void snapshotCallsTakeEffectOnce() throws Exception {
    a.allowSnapshot(dir);
    String generated = losingReply(fs -> fs.createSnapshot(dir)).getName();
    losingReply(fs -> fs.createSnapshot(dir, "named"));
    losingReply(fs -> { fs.renameSnapshot(dir, generated, "renamed"); return null; });
    try (Attempt<Void> first = new Attempt<>(fs -> { fs.deleteSnapshot(dir, "named"); return null; })) {
      first.deliver();
      b.renameSnapshot(dir, "renamed", "named");
      first.retry();
    }
    try (Attempt<Path> late = new Attempt<>(fs -> fs.createSnapshot(dir, "late"))) {
      b.deleteSnapshot(dir, late.retry().getName());
      late.deliver();
    }
    assertThat(Snapshots.names(b, dir)).containsExactly("named");
    b.deleteSnapshot(dir, "named");
  }

  private static <T> T losingReply(Call<T> call) throws Exception {
    try (Attempt<T> first = new Attempt<>(call)) {
      first.deliver();
      return first.retry();
    }
  }

  /** The first attempt at a call, held back on its way to gateway A. */
  private static final class Attempt<T> implements AutoCloseable {
    private final ServerSocket listener = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"));
    private final ByteArrayOutputStream request = new ByteArrayOutputStream();
    private final FutureTask<T> result;
    private final Socket client;

    Attempt(Call<T> call) throws IOException {
      DistributedFileSystem fs = failingOver("127.0.0.1:" + listener.getLocalPort(), System.getenv("GATEWAY_B_RPC"));
      result = new FutureTask<>(() -> call.on(fs));
      new Thread(result).start();
      listener.setSoTimeout(60_000);
      client = listener.accept();
      DataInputStream in = new DataInputStream(client.getInputStream());
      // The greeting, the connection's context and the call.
      request.write(in.readNBytes(7));
      for (int frame = 0; frame < 2; frame++) {
        int length = in.readInt();
        new DataOutputStream(request).writeInt(length);
        request.write(in.readNBytes(length));
      }
    }

    /** Lets gateway A run the attempt, and discards its reply. */
    void deliver() throws IOException {
      try (Socket gateway = new Socket("127.0.0.1", Main.gateway("hdfs", "A").getPort())) {
        request.writeTo(gateway.getOutputStream());
        assertThat(gateway.getInputStream().read()).isNotNegative();
      }
    }

    /** Breaks the client's connection, and returns what the call then returns. */
    T retry() throws Exception {
      client.close();
      return result.get(60, TimeUnit.SECONDS);
    }

    @Override
    public void close() throws IOException {
      client.close();
      listener.close();
    }
  }
}
