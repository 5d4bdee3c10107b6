import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Files;
import java.util.List;
import java.util.stream.Stream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.SnapshotDiffReport;
import org.apache.hadoop.hdfs.protocol.SnapshotException;
import org.apache.hadoop.hdfs.protocol.SnapshottableDirectoryStatus;
import org.apache.hadoop.hdfs.web.WebHdfsFileSystem;
import org.apache.hadoop.security.AccessControlException;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** HDFS's snapshot calls over both protocols. {@link SnapshotDiffs} compares the reports with those of real HDFS. */
public final class Snapshots extends GatewayTest {
  @AfterEach
  void deleteSnapshots() throws IOException {
    a.allowSnapshot(dir);
    for (String name : names(a, dir)) {
      a.deleteSnapshot(dir, name);
    }
    a.delete(dir, true);
  }

  @Test
  void aSnapshotKeepsItsDataUnderItsNewNameAndRefusesChanges() throws Exception {
    byte[] data = Main.bytes(BLOCK + 5);
    write(a, file, data);
    Files.createSymbolicLink(mounted("link"), java.nio.file.Path.of("file"));
    a.setTimes(dir, 1000, -1);
    a.allowSnapshot(dir);
    assertThat(names(b, dir)).isEmpty();
    Path first = a.createSnapshot(dir);
    assertThat(first.toString()).matches(dir + "/.snapshot/s\\d{8}-\\d{6}\\.\\d{3}");
    assertThat(b.getFileStatus(first).getModificationTime()).isGreaterThan(1000);
    write(a, file, new byte[1]);
    a.renameSnapshot(dir, first.getName(), "kept");
    assertThat(b.exists(first)).isFalse();
    Path listing = new Path(dir, ".snapshot");
    Path old = new Path(listing, "kept/file");
    assertRefused(IOException.class, () -> a.rename(file, listing, Rename.NONE), () -> a.create(listing),
        () -> a.delete(listing, true), () -> a.mkdirs(new Path(listing, "new")), () -> a.delete(old.getParent(), true),
        () -> a.append(old), () -> a.create(old), () -> a.delete(old, false), () -> a.setTimes(old, 1, 1));
    assertThat(List.of(read(b, old), read(web, old), read(b, new Path(listing, "kept/link")),
        Files.readAllBytes(mounted(".snapshots/kept/file")))).containsOnly(data);
    assertThat(b.getContentSummary(old.getParent()).getLength()).isEqualTo(data.length);
    assertThat(b.listStatus(dir)).hasSize(2);
  }

  @Test
  void aDirectoryMustBeSnapshottableAndStaysWhileItHasSnapshots() throws Exception {
    assertRefused(SnapshotException.class, () -> a.createSnapshot(dir), () -> a.allowSnapshot(new Path("/")));
    assertThat(a.exists(new Path(dir, ".snapshot"))).isFalse();
    a.allowSnapshot(dir);
    b.createSnapshot(dir, "one");
    b.createSnapshot(dir, "two");
    assertRefused(SnapshotException.class, () -> a.createSnapshot(dir, "one"), () -> a.deleteSnapshot(dir, "none"),
        () -> a.renameSnapshot(dir, "one", "two"), () -> a.getSnapshotDiffReport(dir, "one", "none"),
        () -> a.disallowSnapshot(dir));
    assertRemote("SnapshotException", () -> a.delete(dir, true));
    assertRemote("SnapshotException", () -> a.rename(dir, dir.suffix("-moved")));
    for (String name : List.of("a/b", "a:b", "..", ".snapshot", "auto-1", "x".repeat(256))) {
      assertThatThrownBy(() -> a.createSnapshot(dir, name)).hasMessageContaining("name");
    }
    assertThat(a.getSnapshotListing(dir)).extracting(found -> found.getFullPath().toString())
        .containsExactly(dir + "/.snapshot/one", dir + "/.snapshot/two");
  }

  @Test
  void theSuperuserAllowsSnapshotsAndTheOwnerManagesThem() throws Exception {
    DistributedFileSystem owner = client("A", "daemon");
    DistributedFileSystem other = client("B", "bin");
    write(a, file, new byte[1]);
    a.setPermission(file, new FsPermission("600"));
    a.setOwner(dir, "daemon", null);
    a.setPermission(dir, new FsPermission("733"));
    a.allowSnapshot(dir);
    a.createSnapshot(dir, "superusers");
    Path own = owner.createSnapshot(dir, "own");
    a.setPermission(file, new FsPermission("644"));
    assertRefused(AccessControlException.class, () -> owner.allowSnapshot(dir), () -> owner.disallowSnapshot(dir),
        () -> other.createSnapshot(dir), () -> other.deleteSnapshot(dir, "own"), () -> other.getSnapshotListing(dir),
        () -> other.renameSnapshot(dir, "own", "new"), () -> other.getSnapshotDiffReport(dir, "own", ""),
        () -> names(other, dir), () -> read(other, new Path(own, "file")));
    owner.deleteSnapshot(dir, "superusers");
    assertThat(paths(owner.getSnapshottableDirListing())).containsExactly(dir + " 1");
    assertThat(other.getSnapshottableDirListing()).isNull();
  }

  @Test
  void webHdfsHasTheSameCalls() throws Exception {
    WebHdfsFileSystem fs = (WebHdfsFileSystem) web;
    Path moved = new Path(dir, "moved");
    a.mkdirs(file);
    fs.allowSnapshot(file);
    a.rename(file, moved);
    assertThat(fs.getFileStatus(moved).isSnapshotEnabled() && a.getFileStatus(moved).isSnapshotEnabled()).isTrue();
    fs.renameSnapshot(moved, fs.createSnapshot(moved).getName(), "a b");
    assertThat(fs.getSnapshotListing(moved)[0].getFullPath()).isEqualTo(new Path(moved, ".snapshot/a b"));
    assertThat(paths(fs.getSnapshottableDirectoryList())).contains(moved + " 1");
    fs.deleteSnapshot(moved, "a b");
    fs.disallowSnapshot(moved);
    assertThat(paths(fs.getSnapshottableDirectoryList())).noneMatch(path -> path.startsWith(dir.toString()));
  }

  @Test
  void aDiffHasTheChangesOfAMountAndKeepsHardLinksApart() throws Exception {
    write(a, file, new byte[1]);
    a.allowSnapshot(dir);
    a.createSnapshot(dir, "before");
    Files.createLink(mounted("second"), Files.move(mounted("file"), mounted("first")));
    SnapshotDiffReport present = b.getSnapshotDiffReport(dir, "before", "");
    a.createSnapshot(dir, "after");
    WebHdfsFileSystem fs = (WebHdfsFileSystem) web;
    for (SnapshotDiffReport report : List.of(present, b.getSnapshotDiffReport(dir, "before", "after"),
        fs.getSnapshotDiffReport(dir, "before", "after"), fs.getSnapshotDiffReport(dir, "before", ""))) {
      assertThat(lines(report)).containsExactly("+ ./second", "M .", "R ./file -> ./first");
    }
    assertThat(lines(b.getSnapshotDiffReport(dir, "after", ""))).isEmpty();
  }

  @Test
  void aRealEntryCannotPoseAsASnapshot() throws Exception {
    Path saved = new Path(dir, ".snapshot/s/file");
    write(a, saved, "planted".getBytes());
    write(a, file, "true".getBytes());
    assertThat(new String(read(b, saved))).isEqualTo("planted");
    a.allowSnapshot(dir);
    a.createSnapshot(dir, "s");
    assertThat(new String(read(b, saved))).isEqualTo("true");
    assertThat(b.listStatus(dir)).hasSize(1);
    assertThatThrownBy(() -> a.create(saved.suffix("2"))).hasMessageContaining("read-only");
  }

  @Test
  void aRenameDoesNotReplaceADirectoryThatHasSnapshots() throws Exception {
    a.allowSnapshot(dir);
    a.createSnapshot(dir, "s");
    Path other = dir.suffix("-other");
    b.mkdirs(other);
    assertThatThrownBy(() -> b.rename(other, dir, Rename.OVERWRITE)).hasMessageContaining("already has snapshots");
    assertThat(names(b, dir)).containsExactly("s");
  }

  static List<String> names(FileSystem fs, Path dir) throws IOException {
    return Stream.of(fs.listStatus(new Path(dir, ".snapshot"))).map(status -> status.getPath().getName()).toList();
  }

  static List<String> lines(SnapshotDiffReport report) {
    return report.getDiffList().stream().map(entry -> entry.toString().replace('\t', ' ')).sorted().toList();
  }

  private static List<String> paths(SnapshottableDirectoryStatus[] found) {
    return Stream.of(found).map(status -> status.getFullPath() + " " + status.getSnapshotNumber()).toList();
  }

  private static void assertRefused(Class<?> exception, ThrowingCallable... calls) {
    for (int at = 0; at < calls.length; at++) {
      assertThatThrownBy(calls[at], "call %d", at).isInstanceOf(exception);
    }
  }
}
