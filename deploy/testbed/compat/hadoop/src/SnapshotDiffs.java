import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.io.OutputStream;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.web.WebHdfsFileSystem;
import org.apache.hadoop.tools.DistCp;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** Snapshot diffs beside those of real HDFS, and DistCp's incremental copies. */
public final class SnapshotDiffs extends GatewayTest {
  private static final String FIRST = "put same, put grows, put mode, put replaced, put x, put y, put leaves, put sub/file,"
      + " put renamed/deep/grows, put renamed/gone, put gone/file, put gone/rescued/file, put ../outside/file";
  private static final String SECOND = "append grows, chmod mode, put replaced, mv x z, mv y x, mv z y, put new/deep/file,"
      + " mv sub/file new/moved, mv renamed sub/target, append sub/target/deep/grows, put sub/target/deep/new,"
      + " rm sub/target/gone, mv gone/rescued rescued, rm gone, mv leaves ../left, mv ../outside entered";
  private static DistributedFileSystem real;

  @BeforeAll
  static void startHdfs() throws IOException {
    real = Main.realHdfs().getFileSystem();
  }

  @Test
  void reportsEqualThoseOfHdfs() throws Exception {
    Path top = new Path(dir, "top");
    for (DistributedFileSystem fs : List.of(real, a)) {
      change(fs, top, FIRST, "s1");
      change(fs, top, SECOND, "s2");
    }
    for (Path path : List.of(top, new Path(top, "sub"))) {
      for (String pair : List.of("s1,s2", "s2,s1", "s1,", ",s1", "s2,")) {
        String[] names = pair.split(",", -1);
        List<String> found = Snapshots.lines(b.getSnapshotDiffReport(path, names[0], names[1]));
        assertThat(found).as(path.getName() + " " + pair)
            .containsExactlyElementsOf(Snapshots.lines(real.getSnapshotDiffReport(path, names[0], names[1])))
            .isEqualTo(Snapshots.lines(((WebHdfsFileSystem) web).getSnapshotDiffReport(path, names[0], names[1])));
      }
    }
  }

  @Test
  void distCpAppliesTheDiffOfHdfsToAGateway() throws Exception {
    copyTwice(real, real, a);
  }

  @Test
  void distCpAppliesTheDiffOfAGatewayOverBothProtocols() throws Exception {
    copyTwice(a, b, real);
    dir = new Path(dir, "web");
    copyTwice(a, web, a);
  }

  /** The commands of docs/hadoop.md. */
  private void copyTwice(DistributedFileSystem writer, FileSystem reader, DistributedFileSystem to) throws Exception {
    Path source = new Path(dir, "source");
    Path target = new Path(dir, "target");
    String from = reader.makeQualified(source).toString();
    String into = to.makeQualified(target).toString();
    change(writer, source, FIRST, "s1");
    distCp("-update", "-pugpactx", from + "/.snapshot/s1", into);
    to.allowSnapshot(target);
    to.createSnapshot(target, "s1");
    change(writer, source, SECOND, "s2");
    change(writer, source, "put too-late, append grows", "s3");
    distCp("-update", "-pugpactx", "-diff", "s1", "s2", from, into);
    assertThat(tree(to, target)).isEqualTo(tree(writer, new Path(source, ".snapshot/s2"))).containsKey("rescued");
    assertThat(Snapshots.lines(to.getSnapshotDiffReport(target, "s1", ""))).contains("R ./renamed -> ./sub/target");
  }

  private static void distCp(String... arguments) throws Exception {
    Jobs.run(new DistCp(a.getConf(), null), arguments);
  }

  private static void change(DistributedFileSystem fs, Path top, String steps, String snapshot) throws IOException {
    for (String step : steps.split(", ")) {
      String[] words = step.split(" ");
      Path path = new Path(top, words[1]);
      switch (words[0]) {
        case "mv" -> assertThat(fs.rename(path, new Path(top, words[2]))).isTrue();
        case "rm" -> assertThat(fs.delete(path, true)).isTrue();
        case "chmod" -> fs.setPermission(path, new FsPermission("600"));
        default -> {
          try (OutputStream out = words[0].equals("put") ? fs.create(path) : fs.append(path)) {
            out.write((snapshot + step).getBytes());
          }
        }
      }
    }
    fs.allowSnapshot(top);
    fs.createSnapshot(top, snapshot);
  }

  private static Map<String, String> tree(FileSystem fs, Path top) throws IOException {
    Map<String, String> found = new TreeMap<>();
    for (FileStatus entry : fs.listStatus(top)) {
      Object content = entry.isDirectory() ? tree(fs, entry.getPath()) : new String(read(fs, entry.getPath()));
      found.put(entry.getPath().getName(), entry.getPermission() + " " + content);
    }
    return found;
  }
}
