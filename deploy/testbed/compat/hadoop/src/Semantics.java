import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.net.URI;
import java.util.List;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DFSOutputStream;
import org.apache.hadoop.security.AccessControlException;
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
}
