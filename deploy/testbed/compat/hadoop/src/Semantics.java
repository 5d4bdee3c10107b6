import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.lang.reflect.Method;
import java.net.Socket;
import java.net.URI;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.zip.CRC32;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Options.ChecksumOpt;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.QuotaUsage;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DFSOutputStream;
import org.apache.hadoop.hdfs.DFSUtilClient;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.client.HdfsDataInputStream;
import org.apache.hadoop.hdfs.protocol.HdfsConstants;
import org.apache.hadoop.hdfs.protocol.LocatedBlocks;
import org.apache.hadoop.hdfs.protocol.NSQuotaExceededException;
import org.apache.hadoop.hdfs.web.JsonUtilClient;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.util.DataChecksum;
import org.apache.hadoop.util.JsonSerialization;
import org.junit.jupiter.api.Test;

/** Behaviour of HDFS on which a site with several users relies, and which the contract tests leave out. */
public final class Semantics extends GatewayTest {
  @Test
  void newFilesInheritTheGroupAndNewParentsTheMode() throws Exception {
    a.setOwner(dir, "daemon", "4711");
    a.setPermission(dir, new FsPermission("770"));
    URI uri = Main.gateway("webhdfs", "A");
    for (FileSystem fs : List.of(client("A", "daemon"), FileSystem.newInstance(uri, Main.configuration(uri), "daemon"))) {
      Path log = new Path(dir, fs.getScheme() + "/log");
      write(fs, log, new byte[1]);
      assertThat(b.getFileStatus(log).getGroup()).isEqualTo("4711");
      assertThat(b.getFileStatus(log.getParent()).getPermission()).isEqualTo(new FsPermission("770"));
    }
  }

  @Test
  void writePermissionIsEnoughInASharedDirectory() throws Exception {
    FileSystem user = client("B", "54321");
    Path own = new Path(dir, "own");
    a.setPermission(dir, new FsPermission("777"));
    user.mkdirs(own);
    for (String name : List.of("empty", "full/entry")) {
      a.mkdirs(new Path(dir, name), new FsPermission("700"));
    }
    assertThat(user.rename(new Path(dir, "empty"), own)).isTrue();
    assertThat(user.delete(own, true)).isTrue();
    assertThatThrownBy(() -> user.delete(new Path(dir, "full"), true)).isInstanceOf(AccessControlException.class);
    write(a, file, new byte[1]);
    assertThatThrownBy(() -> user.setTimes(file, 1234, -1)).isInstanceOf(AccessControlException.class);
    a.setPermission(file, new FsPermission("666"));
    user.setTimes(file, 1234, -1);
    assertThat(a.getFileStatus(file).getModificationTime()).isEqualTo(1234);
    assertThat(user.setReplication(file, (short) 2)).isTrue();
  }

  @Test
  void aWriterLearnsThatItsFileWasDeletedOrReplaced() throws Exception {
    Path other = new Path(dir, "other");
    write(b, other, new byte[1]);
    for (String removal : List.of("delete", "rename", "tree")) {
      FSDataOutputStream out = client("A", "hdfs").create(file);
      out.write(1);
      out.hflush();
      switch (removal) {
        case "delete" -> b.delete(file, false);
        case "rename" -> b.rename(other, file, Rename.OVERWRITE);
        default -> {
          Path byId = new Path("/.reserved/.inodes/" + ((DFSOutputStream) out.getWrappedStream()).getFileId());
          b.delete(dir, true);
          await("the leader has removed the file", () -> !b.exists(byId));
        }
      }
      out.write(2);
      assertThatThrownBy(out::close).as(removal).hasMessageContaining("no longer");
    }
  }

  @Test
  void aKerberosPrincipalActsUnderItsShortName() throws Exception {
    write(client("A", "hdfs/worker1@EXAMPLE.COM"), file, new byte[1]);
    assertThat(a.getFileStatus(file).getOwner()).isEqualTo("hdfs");
  }

  @Test
  void unknownNamesGetTheirOwnIdsOnAllGateways() throws Exception {
    try (GatewayProcess first = small("--hdfs-id-range=70000-70002");
        GatewayProcess second = small("--hdfs-id-range=70000-70002")) {
      FileSystem admin = client(second, "hdfs");
      FileSystem.mkdirs(admin, dir, new FsPermission("777"));
      FileSystem.create(client(first, "unknown-1"), file, new FsPermission("600")).close();
      assertThat(admin.getFileStatus(file).getOwner()).isEqualTo("unknown-1");
      assertThat(read(client(second, "unknown-1"), file)).isEmpty();
      assertThatThrownBy(() -> read(client(first, "unknown-2"), file)).isInstanceOf(AccessControlException.class);
      assertThatThrownBy(() -> client(first, "unknown-2").setOwner(file, "takes-no-id", null))
          .isInstanceOf(AccessControlException.class);
      admin.setOwner(file, "unknown-2", "unknown-group");
      assertThat(read(client(first, "unknown-2"), file)).isEmpty();
      assertThat(client(first, "hdfs").getFileStatus(file).getGroup()).isEqualTo("unknown-group");
      assertThatThrownBy(() -> admin.setOwner(file, "unknown-3", null)).hasMessageContaining("no free ID");
    }
  }

  @Test
  void theTrashGetsACheckpointAndLosesOnlyExpiredOnes() throws Exception {
    Path trash = new Path("/user/54321/.Trash");
    try (GatewayProcess plain = small()) {
      FileSystem fs = client(plain, "hdfs");
      for (String name : List.of("200101000000/old", "Current/new", "other/kept")) {
        fs.mkdirs(new Path(trash, name));
      }
      try (GatewayProcess emptying = small("--hdfs-trash-minutes=60")) {
        assertThat(client(emptying, "hdfs").getServerDefaults(trash).getTrashInterval()).isEqualTo(60);
        await("the gateway has made a checkpoint", () -> !fs.exists(new Path(trash, "Current")));
      }
      assertThat(fs.globStatus(new Path(trash, "*/*"))).extracting(entry -> entry.getPath().getName())
          .containsExactly("new", "kept");
    }
  }

  @Test
  void writersBeyondTheLimitMoveToAPeerAndKeepNoReaderOut() throws Exception {
    try (GatewayProcess gateway = new GatewayProcess()) {
      gateway.start("--hdfs-streams=1", "--hdfs-peer=" + System.getenv("GATEWAY_B_DATA"));
      FileSystem fs = client(gateway, "hdfs");
      try (FSDataOutputStream first = fs.create(file); FSDataOutputStream second = fs.create(new Path(dir, "second"))) {
        List<String> used = new ArrayList<>();
        for (FSDataOutputStream out : List.of(first, second)) {
          out.write(1);
          out.hflush();
          used.add(((DFSOutputStream) out.getWrappedStream()).getPipeline()[0].getXferAddr());
        }
        assertThat(used).containsExactly(gateway.data(), System.getenv("GATEWAY_B_DATA"));
        try (HdfsDataInputStream in = (HdfsDataInputStream) fs.open(file)) {
          assertThat(in.read()).isEqualTo(1);
          assertThat(in.getCurrentDatanode().getXferAddr()).isEqualTo(gateway.data());
        }
      }
    }
  }

  @Test
  void aFileKeepsTheChecksumTypeOfItsWriter() throws Exception {
    byte[] data = Main.bytes(BLOCK + 5000);
    try (FSDataOutputStream out = a.createFile(file).checksumOpt(new ChecksumOpt(DataChecksum.Type.CRC32, 1024)).build()) {
      out.write(data);
    }
    assertThat(b.getFileChecksum(file).getAlgorithmName()).isEqualTo("MD5-of-1024MD5-of-1024CRC32");
    assertThat(web.getFileChecksum(file)).isEqualTo(b.getFileChecksum(file));
    Configuration composite = Main.configuration(b.getUri());
    composite.set("dfs.checksum.combine.mode", "COMPOSITE_CRC");
    CRC32 crc = new CRC32();
    crc.update(data);
    assertThat(FileSystem.newInstance(composite).getFileChecksum(file))
        .hasToString(String.format("COMPOSITE-CRC32:0x%08x", crc.getValue()));
    assertThat(b.listXAttrs(file)).isEmpty();
  }

  @Test
  void rawPathsAreOrdinaryOnesAndAbsentFeaturesListNothing() throws Exception {
    write(a, new Path("/.reserved/raw" + file), "1".getBytes());
    assertThat(new String(read(b, file))).isEqualTo("1");
    assertRemote("InvalidPathException", () -> a.mkdirs(new Path("/.reserved/other")));
    assertThat(a.listEncryptionZones().hasNext()).isFalse();
    assertThat(a.listCachePools().hasNext()).isFalse();
    assertThat(a.listCacheDirectives(null).hasNext()).isFalse();
  }

  @Test
  void listedAttributesHaveValuesOnlyForReaders() throws Exception {
    FileSystem.create(a, file, new FsPermission("600")).close();
    a.setXAttr(file, "user.k", new byte[] {7});
    assertThat(a.getClient().getNamenode().listXAttrs(file.toString()).get(0).getValue()).containsExactly(7);
    assertThat(client("A", "54321").getClient().getNamenode().listXAttrs(file.toString()).get(0).getValue()).isNull();
  }

  @Test
  void hadoopParsesTheOlderFormOfWebHdfsLocations() throws Exception {
    write(a, file, Main.bytes(BLOCK + 5));
    URI uri = URI.create(Main.gateway("http", "A") + "/webhdfs/v1" + file + "?op=GET_BLOCK_LOCATIONS");
    Map<?, ?> json = JsonSerialization.mapReader().readValue(uri.toURL());
    Method parse = JsonUtilClient.class.getDeclaredMethod("toLocatedBlocks", Map.class);
    parse.setAccessible(true);
    assertThat(Arrays.toString(DFSUtilClient.locatedBlocks2Locations((LocatedBlocks) parse.invoke(null, json))))
        .isEqualTo(Arrays.toString(a.getFileBlockLocations(file, 0, 2 * BLOCK)));
  }

  @Test
  void aQuotaIsSetAndReportedAndAFullOneClosesTheFile() throws Exception {
    try (Socket port = GatewayProcess.reservePort(); GatewayProcess gateway = small("--webhdfs=" + port.getLocalPort())) {
      DistributedFileSystem fs = client(gateway, "hdfs");
      FileSystem http = FileSystem.newInstance(Main.configuration(URI.create("webhdfs://127.0.0.1:" + port.getLocalPort())));
      fs.mkdirs(dir);
      assertThatThrownBy(() -> client(gateway, "54321").setQuota(dir, 9, 9)).isInstanceOf(AccessControlException.class);
      fs.setQuota(dir, HdfsConstants.QUOTA_DONT_SET, 600_000);
      http.setQuota(dir, 2, HdfsConstants.QUOTA_DONT_SET);
      for (QuotaUsage usage : List.of(fs.getQuotaUsage(dir), fs.getContentSummary(dir), http.getQuotaUsage(dir))) {
        assertThat(List.of(usage.getQuota(), usage.getSpaceQuota())).containsExactly(2L, 600_000L);
      }
      // The client keeps the connection of a read, and the gateway must not keep the overwritten file with it.
      write(fs, file, new byte[150_000]);
      assertThat(read(fs, file)).hasSize(150_000);
      fs.setQuota(dir, 9, HdfsConstants.QUOTA_DONT_SET);
      write(fs, file, new byte[150_000]);
      FSDataOutputStream out = fs.create(file);
      fs.setQuota(dir, 2, HdfsConstants.QUOTA_DONT_SET);
      assertRemote("DSQuotaExceededException", () -> { out.write(new byte[300_000]); out.close(); return null; });
      assertThat(fs.isFileClosed(file)).isTrue();
      assertThatThrownBy(() -> fs.mkdirs(new Path(dir, "third"))).isInstanceOf(NSQuotaExceededException.class);
      fs.setQuota(dir, HdfsConstants.QUOTA_RESET, HdfsConstants.QUOTA_RESET);
      assertThat(fs.getQuotaUsage(dir).getSpaceQuota()).isEqualTo(-1);
    }
  }

  @Test
  void recursiveChangesOfAccessLeaveTheTargetOfASymlinkAlone() throws Exception {
    Path tree = new Path(dir, "tree");
    FileSystem.create(a, file, new FsPermission("600")).close();
    a.create(new Path(tree, "plain")).close();
    Files.createSymbolicLink(mounted("tree/link"), java.nio.file.Path.of("../file"));
    for (String command : List.of("-chown -R daemon", "-chmod -R o-w", "-setfacl -R -m user:daemon:rwx")) {
      assertThat(new FsShell(a.getConf()).run((command + " " + tree).split(" "))).as(command).isEqualTo(1);
    }
    assertThat(b.getFileStatus(file).getOwner() + " " + b.getFileStatus(file).getPermission()).isEqualTo("hdfs rw-------");
    assertThat(b.getFileStatus(new Path(tree, "plain")).getOwner()).isEqualTo("daemon");
  }

  @Test
  void aMoveToTheTrashNeedsThePermissionsOfADeletion() throws Exception {
    DistributedFileSystem user = client("B", "54321");
    Path tree = new Path(dir, "tree");
    Path trashed = new Path(dir, ".Trash/Current/tree");
    a.setPermission(dir, new FsPermission("777"));
    user.mkdirs(tree);
    user.mkdirs(trashed.getParent());
    a.mkdirs(new Path(tree, "protected/entry"));
    assertThatThrownBy(() -> user.rename(tree, trashed, Rename.TO_TRASH)).isInstanceOf(AccessControlException.class);
    assertThatThrownBy(() -> user.rename(tree, trashed)).isInstanceOf(AccessControlException.class);
    a.setOwner(new Path(tree, "protected"), "54321", null);
    assertThat(user.rename(tree, trashed)).isTrue();
  }

  @Test
  void aUsersAppendOrTruncationClearsTheSetIdBits() throws Exception {
    write(a, file, new byte[1]);
    URI uri = Main.gateway("webhdfs", "A");
    for (FileSystem fs : List.of(client("A", "daemon"), FileSystem.newInstance(uri, Main.configuration(uri), "daemon"))) {
      Files.setAttribute(mounted("file"), "unix:mode", 06777);
      try (FSDataOutputStream out = fs.append(file)) {
        out.write(1);
      }
      assertThat(Files.getAttribute(mounted("file"), "unix:mode")).isEqualTo(0100777);
      Files.setAttribute(mounted("file"), "unix:mode", 06777);
      fs.truncate(file, 1);
      assertThat(Files.getAttribute(mounted("file"), "unix:mode")).isEqualTo(0100777);
    }
  }

  /** A gateway of the cluster that no other suite uses, for tests whose effects reach beyond their directory. */
  private static GatewayProcess small(String... flags) throws Exception {
    GatewayProcess gateway = new GatewayProcess(System.getenv("DFS_SMALL_CLUSTER"));
    gateway.start(flags);
    return gateway;
  }
}
