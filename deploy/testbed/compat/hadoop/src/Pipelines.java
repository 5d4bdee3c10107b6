import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import org.apache.hadoop.crypto.CryptoProtocolVersion;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DFSClientFaultInjector;
import org.apache.hadoop.hdfs.DFSOutputStream;
import org.apache.hadoop.hdfs.protocol.ClientProtocol;
import org.apache.hadoop.hdfs.protocol.DatanodeInfo;
import org.apache.hadoop.io.EnumSetWritable;
import org.junit.jupiter.api.Test;

/** Streams that are writing while their gateway fails. */
public final class Pipelines extends GatewayTest {
  @Test
  void streamsSurviveWhileTwoGatewaysAreKilledAndStoppedInTurn() throws Exception {
    try (GatewayProcess first = new GatewayProcess(); GatewayProcess second = new GatewayProcess()) {
      starter.start(first, "--hdfs-peer=" + second.data());
      starter.start(second, "--hdfs-peer=" + first.data());
      FileSystem fs = failingOver(first.rpc(), second.rpc());
      int rounds = 5;
      int step = BLOCK / 2 + 77;
      byte[] data = Main.bytes((rounds + 1) * step);
      Path[] paths = {file, new Path(dir, "unflushed"), new Path(dir, "appended"), new Path(dir, "two-replicas")};
      write(fs, paths[2], Arrays.copyOf(data, 3));
      // The first two stay in one block, and so need more locations than they began with.
      List<FSDataOutputStream> streams = List.of(fs.create(paths[0], true, 4096, (short) 3, 8 * BLOCK),
          fs.create(paths[1], true, 4096, (short) 3, 8 * BLOCK), fs.append(paths[2]), fs.create(paths[3], (short) 2));
      for (int round = 0; round < rounds; round++) {
        for (FSDataOutputStream out : streams) {
          writeUpTo(out, data, (round + 1) * step - 200_000);
          if (out != streams.get(1)) {
            out.hflush();
          }
        }
        // These packets are in flight when the gateway ends.
        for (FSDataOutputStream out : streams) {
          writeUpTo(out, data, (round + 1) * step);
        }
        GatewayProcess victim = round % 2 == 0 ? first : second;
        if (round == 1) {
          assertThat(victim.stop()).isZero();
        } else {
          victim.kill();
        }
        // Every stream must make progress without the victim.
        long end = (round + 1) * step;
        for (int i = 0; i < paths.length; i++) {
          Path path = paths[i];
          writeUpTo(streams.get(i), data, (int) end + 140_000);
          await(path + " grows", () -> b.getFileStatus(path).getLen() > end);
        }
        victim.startAgain();
      }
      for (int i = 0; i < paths.length; i++) {
        writeUpTo(streams.get(i), data, data.length);
        streams.get(i).close();
        assertThat(Arrays.mismatch(read(b, paths[i]), data)).as(paths[i].getName()).isEqualTo(-1);
      }
    }
  }

  @Test
  void aStreamWaitsForTheRestartOfItsOnlyGateway() throws Exception {
    try (GatewayProcess gateway = new GatewayProcess()) {
      starter.start(gateway);
      try (FSDataOutputStream out = failingOver(gateway.rpc()).create(file)) {
        out.writeBytes("before,");
        out.hflush();
        DatanodeInfo[] pipeline = ((DFSOutputStream) out.getWrappedStream()).getPipeline();
        assertThat(gateway.stop()).isZero();
        gateway.startAgain();
        out.writeBytes("after");
        out.hflush();
        assertThat(((DFSOutputStream) out.getWrappedStream()).getPipeline()).isEqualTo(pipeline);
      }
      assertThat(new String(read(b, file))).isEqualTo("before,after");
    }
  }

  @Test
  void aBlockIsClosedAlthoughItsLastAcknowledgementIsLost() throws Exception {
    DFSClientFaultInjector usual = DFSClientFaultInjector.get();
    DFSClientFaultInjector.set(new DFSClientFaultInjector() {
      @Override
      public boolean failPacket() {
        return true;
      }
    });
    try {
      write(a, file, "data".getBytes());
    } finally {
      DFSClientFaultInjector.set(usual);
    }
    assertThat(new String(read(b, file))).isEqualTo("data");
  }

  /** HBase creates both kinds of log with SHOULD_REPLICATE. */
  @Test
  void onlyAWriterThatBypassesHadoopsStreamGetsOneLocation() throws Exception {
    ClientProtocol namenode = a.getClient().getNamenode();
    long id = namenode.create(file.toString(), new FsPermission("644"), "log",
        new EnumSetWritable<>(EnumSet.of(CreateFlag.CREATE, CreateFlag.SHOULD_REPLICATE)), false, (short) 3, BLOCK,
        CryptoProtocolVersion.supported(), null, null).getFileId();
    assertThat(namenode.addBlock(file.toString(), "log", null, null, id, null, null).getLocations()).hasSize(1);
    try (FSDataOutputStream out = a.createFile(file).overwrite(true).replicate().build()) {
      out.write(1);
      out.hflush();
      assertThat(((DFSOutputStream) out.getWrappedStream()).getCurrentBlockReplication()).isEqualTo(3);
    }
  }

  private static void writeUpTo(FSDataOutputStream out, byte[] data, int end) throws IOException {
    out.write(data, (int) out.getPos(), end - (int) out.getPos());
  }
}
