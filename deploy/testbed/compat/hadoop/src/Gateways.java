import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.net.Socket;
import java.net.URI;
import java.security.PrivilegedExceptionAction;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;
import org.junit.jupiter.api.Test;

/** What the contract tests leave out: leases across gateways, durability, checksums, locations and users. */
public final class Gateways extends GatewayTest {
  @Test
  void flushedDataIsVisibleOnAnotherGateway() throws IOException {
    byte[] data = Main.bytes(2 * BLOCK + 7000);
    try (FSDataOutputStream out = a.create(file)) {
      int written = 0;
      // Within a checksum chunk, at its end, and at the end of a packet and of a block.
      for (int end : new int[] {1, 100, 512, 513, 65_024 + 512, BLOCK, BLOCK + 3, data.length}) {
        out.write(data, written, end - written);
        written = end;
        if (end % 2 == 0) {
          out.hflush();
        } else {
          out.hsync();
        }
        assertThat(read(b, file)).isEqualTo(Arrays.copyOf(data, end));
      }
      assertThat(b.isFileClosed(file)).isFalse();
    }
    assertThat(b.isFileClosed(file)).isTrue();
  }

  @Test
  void aSecondWriterIsRefused() throws IOException {
    FSDataOutputStream out = a.create(file);
    assertRemote("AlreadyBeingCreatedException", () -> b.append(file));
    assertRemote("AlreadyBeingCreatedException", () -> b.create(file, false));
    assertRemote("AlreadyBeingCreatedException", () -> b.truncate(file, 0));
    out.close();
    b.append(file).close();
  }

  @Test
  void recoveryOnAnotherGatewayFencesTheWriter() throws Exception {
    recoveryFences(b);
  }

  @Test
  void recoveryOnTheSameGatewayFencesTheWriter() throws Exception {
    recoveryFences(a);
  }

  /** The steps by which Flink's file sink returns to a checkpoint. */
  private void recoveryFences(DistributedFileSystem successor) throws Exception {
    FSDataOutputStream old = client("A", "hdfs").create(file);
    old.writeBytes("checkpoint,later");
    old.hsync();
    assertThat(successor.recoverLease(file)).isTrue();
    assertThat(successor.isFileClosed(file)).isTrue();
    assertThat(successor.truncate(file, 11)).isTrue();
    try (FSDataOutputStream out = successor.append(file)) {
      assertThat(out.getPos()).isEqualTo(11);
      out.writeBytes("new");
      out.hflush();
      old.writeBytes("from the fenced writer");
      assertThatThrownBy(old::hflush).isInstanceOf(IOException.class);
      out.writeBytes(" writer");
    }
    assertThat(new String(read(a, file))).isEqualTo("checkpoint,new writer");
    assertThat(new String(read(b, file))).isEqualTo("checkpoint,new writer");
  }

  @Test
  void aFencedWriterCanNeitherAddABlockNorClose() throws Exception {
    FSDataOutputStream idle = client("A", "hdfs").create(file);
    b.recoverLease(file);
    assertRemote("LeaseExpiredException", () -> { idle.close(); return null; });
    FSDataOutputStream late = client("A", "hdfs").append(file);
    b.recoverLease(file);
    late.write(1);
    assertRemote("LeaseExpiredException", () -> { late.hflush(); return null; });
    assertThat(b.getFileStatus(file).getLen()).isZero();
  }

  @Test
  void overwritingFencesTheOldWriter() throws Exception {
    FSDataOutputStream old = client("A", "hdfs").create(file);
    old.writeBytes("old");
    old.hflush();
    write(b, file, "new".getBytes());
    old.writeBytes("older");
    assertThatThrownBy(old::close).isInstanceOf(IOException.class);
    assertThat(new String(read(a, file))).isEqualTo("new");
  }

  @Test
  void dataMayGoToAnotherGatewayThanTheCalls() throws Exception {
    a.setPermission(dir, new FsPermission("777"));
    DistributedFileSystem c = client("C", "54321");
    byte[] data = Main.bytes(BLOCK + 1);
    try (FSDataOutputStream out = FileSystem.create(c, file, new FsPermission("444"))) {
      out.write(data);
    }
    assertThat(read(c, file)).isEqualTo(data);
    assertThat(c.getFileBlockLocations(file, 0, 1)[0].getNames()).containsExactly(System.getenv("GATEWAY_B_DATA"));
    assertThat(a.getFileStatus(file).getOwner()).isEqualTo("54321");
  }

  @Test
  void appendsAndTruncationsAcrossBlocksAreReadAtAnyOffset() throws IOException {
    byte[] data = Main.bytes(3 * BLOCK + 11);
    write(a, file, Arrays.copyOf(data, BLOCK + 999));
    assertThat(read(b, file)).hasSize(BLOCK + 999);
    b.truncate(file, 777);
    assertThatThrownBy(() -> a.truncate(file, 778)).hasMessageContaining("larger file size");
    try (FSDataOutputStream out = a.append(file)) {
      out.write(data, 777, data.length - 777);
    }
    try (FSDataInputStream in = b.open(file)) {
      for (int offset : new int[] {0, 776, BLOCK - 1, 2 * BLOCK - 300, data.length - 600}) {
        byte[] part = new byte[600];
        in.readFully(offset, part);
        assertThat(part).isEqualTo(Arrays.copyOfRange(data, offset, offset + 600));
      }
    }
    assertThat(read(web, file)).isEqualTo(data);
  }

  @Test
  void blocksAreLocatedOnBothPeers() throws IOException {
    write(a, file, Main.bytes(2 * BLOCK + 5));
    BlockLocation[] listed = b.listLocatedStatus(dir).next().getBlockLocations();
    for (BlockLocation[] blocks : List.of(listed, web.getFileBlockLocations(file, 0, 3 * BLOCK))) {
      assertThat(blocks).extracting(BlockLocation::getLength).containsExactly((long) BLOCK, (long) BLOCK, 5L);
      assertThat(blocks[2].getOffset()).isEqualTo(2 * BLOCK);
      assertThat(blocks[2].getNames()).containsExactly(System.getenv("GATEWAY_B_DATA"), System.getenv("GATEWAY_A_DATA"));
    }
  }

  @Test
  void bothProtocolsGiveTheSameChecksum() throws IOException {
    for (int length : new int[] {0, 513, 2 * BLOCK + 1}) {
      write(a, file, Main.bytes(length));
      assertThat(web.getFileChecksum(file)).isEqualTo(a.getFileChecksum(file));
    }
  }

  @Test
  void renameWithOptionsReplacesOnlyWhenAsked() throws IOException {
    Path other = new Path(dir, "other");
    write(a, file, "1".getBytes());
    write(a, other, "2".getBytes());
    assertThatThrownBy(() -> a.rename(file, other, Rename.NONE)).isInstanceOf(FileAlreadyExistsException.class);
    a.rename(file, other, Rename.OVERWRITE);
    assertThat(new String(read(b, other))).isEqualTo("1");
    assertThat(a.rename(dir, new Path(dir, "below"))).isFalse();
  }

  @Test
  void racingTasksMakeTheSameParentsAndLongListingsArePaged() throws Exception {
    List<Callable<Boolean>> tasks = new ArrayList<>();
    List<String> names = new ArrayList<>();
    for (int i = 0; i < 1010; i++) {
      FileSystem fs = i % 2 == 0 ? a : b;
      Path path = new Path(dir, "x/y/" + (10_000 + i));
      names.add(path.getName());
      tasks.add(() -> fs.mkdirs(path));
    }
    ExecutorService threads = Executors.newFixedThreadPool(64);
    for (Future<Boolean> made : threads.invokeAll(tasks)) {
      assertThat(made.get()).isTrue();
    }
    threads.shutdown();
    for (FileSystem fs : List.of(a, web)) {
      assertThat(fs.listStatus(new Path(dir, "x/y"))).extracting(entry -> entry.getPath().getName()).isEqualTo(names);
    }
    assertThat(a.delete(dir, true)).isTrue();
    assertThat(b.exists(dir)).isFalse();
  }

  @Test
  void rootIsSquashedAndPermissionsAreEnforced() throws Exception {
    write(a, file, "secret".getBytes());
    a.setPermission(file, new FsPermission("640"));
    for (FileSystem fs : List.of(client("A", "root"), client("A", "0"), client("C", "hdfs"), client("A", "54321"))) {
      assertThatThrownBy(() -> read(fs, file)).isInstanceOf(AccessControlException.class);
      assertThatThrownBy(() -> fs.append(file)).isInstanceOf(AccessControlException.class);
      assertThatThrownBy(() -> fs.delete(dir, true)).isInstanceOf(AccessControlException.class);
      assertThatThrownBy(() -> fs.access(file, FsAction.READ)).isInstanceOf(AccessControlException.class);
      assertThat(fs.exists(new Path("/.reserved/.inodes/" + a.getClient().getFileInfo(file.toString()).getFileId()))).isFalse();
    }
    web.modifyAclEntries(file, AclEntry.parseAclSpec("user:54321:r--", true));
    assertThat(new String(read(client("A", "54321"), file))).isEqualTo("secret");
    assertThat(web.getAclStatus(file)).isEqualTo(a.getAclStatus(file));
  }

  @Test
  void anUnlistedUserCannotActForAnother() {
    UserGroupInformation proxy = UserGroupInformation.createProxyUser("hdfs", UserGroupInformation.createRemoteUser("54321"));
    PrivilegedExceptionAction<Boolean> call = () -> FileSystem.get(Main.configuration(Main.gateway("hdfs", "A"))).exists(dir);
    assertThatThrownBy(() -> proxy.doAs(call)).hasMessageContaining("not allowed to impersonate");
  }

  @Test
  void aClientFailsOverToTheNextGatewayAndSurvivesAnUnsupportedCall() throws Exception {
    Socket refusing = GatewayProcess.reservePort();
    FileSystem fs = failingOver("127.0.0.1:" + refusing.getLocalPort(), System.getenv("GATEWAY_B_RPC"));
    assertThat(fs.exists(dir)).isTrue();
    refusing.close();
    assertThatThrownBy(() -> fs.satisfyStoragePolicy(dir)).hasMessageContaining("dfs does not support it");
    write(fs, file, "1".getBytes());
    assertThat(new String(read(a, file))).isEqualTo("1");
  }

  @Test
  void withoutFailoverAReaderSurvivesItsGatewayAndAWriterKeepsWhatWasFlushed() throws Exception {
    byte[] data = Main.bytes(3 * BLOCK);
    write(a, file, data);
    try (GatewayProcess gateway = new GatewayProcess()) {
      gateway.start("--hdfs-peer=" + System.getenv("GATEWAY_B_DATA"));
      URI uri = URI.create("hdfs://" + gateway.rpc());
      FileSystem doomed = FileSystem.newInstance(Main.configuration(uri));
      Path log = new Path(dir, "log");
      FSDataOutputStream out = doomed.create(log);
      out.writeBytes("flushed");
      out.hflush();
      FSDataInputStream in = doomed.open(file);
      assertThat(in.readNBytes(100)).isEqualTo(Arrays.copyOf(data, 100));

      gateway.kill();
      assertThat(in.readAllBytes()).isEqualTo(Arrays.copyOfRange(data, 100, data.length));
      assertThatThrownBy(() -> { out.write(1); out.hflush(); }).isInstanceOf(IOException.class);
      assertThat(b.recoverLease(log)).isTrue();
      assertThat(new String(read(b, log))).isEqualTo("flushed");
    }
  }

  @Test
  void oddNamesAndAttributesSurviveWebHdfs() throws IOException {
    Path odd = new Path(dir, "a b+c%41=;#&?é");
    write(web, file, "1".getBytes());
    assertThat(web.rename(file, odd)).isTrue();
    assertThat(a.listStatus(dir)[0].getPath().getName()).isEqualTo(odd.getName());
    assertThat(new String(read(web, odd))).isEqualTo("1");
    web.setXAttr(odd, "user.k", Main.bytes(9));
    assertThat(a.getXAttr(odd, "user.k")).isEqualTo(Main.bytes(9)).isEqualTo(web.getXAttr(odd, "user.k"));
    assertThat(web.listXAttrs(odd)).containsExactly("user.k");
    web.setTimes(odd, 1234, -1);
    assertThat(a.getFileStatus(odd).getModificationTime()).isEqualTo(1234);
    assertThat(web.truncate(odd, 0)).isTrue();
    assertThat(web.getContentSummary(dir).getFileCount()).isEqualTo(1);
  }
}
