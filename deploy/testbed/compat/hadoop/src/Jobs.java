import static org.assertj.core.api.Assertions.assertThat;

import java.io.File;
import java.io.OutputStream;
import java.net.URI;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.examples.terasort.TeraGen;
import org.apache.hadoop.examples.terasort.TeraSort;
import org.apache.hadoop.examples.terasort.TeraValidate;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Options.ChecksumOpt;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DFSTestUtil;
import org.apache.hadoop.tools.DistCp;
import org.apache.hadoop.util.DataChecksum;
import org.apache.hadoop.util.Tool;
import org.apache.hadoop.util.ToolRunner;
import org.junit.jupiter.api.Test;

/** MapReduce jobs, with the local job runner and a gateway as the default file system. */
public final class Jobs {
  private static final long ROWS = 200_000;
  private static final URI gateway = Main.gateway("hdfs", "A");

  @Test
  void teraSortSurvivesTheLossOfTheLeaderAndOfADatanode() throws Exception {
    FileSystem fs = FileSystem.get(Main.configuration(gateway));
    run(new TeraGen(), "-Dmapreduce.job.maps=2", Long.toString(ROWS), "/tera/input");
    run(new TeraValidate(), "/tera/input", "/tera/unsorted");
    String unsorted = DFSTestUtil.readFile(fs, new Path("/tera/unsorted/part-r-00000"));
    assertThat(unsorted).contains("misorder");

    // `cargo xtask compat` kills the nodes when this file appears, and then removes it.
    File request = new File("kill-nodes");
    Thread trigger = new Thread(() -> {
      try {
        while (!fs.exists(new Path("/tera/sorted/_temporary"))) {
          Thread.sleep(20);
        }
        request.createNewFile();
      } catch (Exception e) {
        throw new IllegalStateException(e);
      }
    });
    trigger.start();
    run(new TeraSort(), "-Dmapreduce.job.reduces=2", "-Dmapreduce.terasort.output.replication=3",
        "-Dmapreduce.task.io.sort.mb=8", "/tera/input", "/tera/sorted");
    assertThat(trigger.isAlive() || request.exists()).as("the job ended before the nodes were killed").isFalse();

    run(new TeraValidate(), "/tera/sorted", "/tera/report");
    String checksum = unsorted.lines().filter(line -> line.startsWith("checksum")).findFirst().orElseThrow();
    assertThat(DFSTestUtil.readFile(fs, new Path("/tera/report/part-r-00000")).lines()).containsExactly(checksum);
  }

  @Test
  void distCpMigratesATreeFromRealHdfs() throws Exception {
    FileSystem real = Main.realHdfs().getFileSystem();
    byte[] data = Main.bytes((2 << 20) + 17);
    Path file = new Path("/data/dir/file");
    try (OutputStream out = real.create(file)) {
      out.write(data);
    }
    real.setOwner(file, "daemon", "daemon");
    real.setPermission(file, new FsPermission("640"));
    real.setXAttr(file, "user.k", Main.bytes(3));
    ChecksumOpt older = new ChecksumOpt(DataChecksum.Type.CRC32, 512);
    try (OutputStream out = real.createFile(new Path("/data/crc32")).checksumOpt(older).build()) {
      out.write(data);
    }
    real.createNewFile(new Path("/data/empty"));
    real.setPermission(new Path("/data"), new FsPermission("750"));

    // The commands of docs/hadoop.md. DistCp compares the checksums of both sides.
    run(new FsShell(), "-Dfs.hdfs.impl.disable.cache=true", "-Dfs.permissions.umask-mode=077", "-mkdir", gateway + "/data");
    run(new DistCp(Main.configuration(gateway), null), "-Ddfs.checksum.combine.mode=COMPOSITE_CRC", "-update",
        "-pugpactx", real.getUri() + "/data", gateway + "/data");
    FileSystem fs = FileSystem.get(Main.configuration(gateway));
    assertThat(fs.getFileStatus(new Path("/data")).getPermission()).hasToString("rwx------");
    run(new DistCp(Main.configuration(gateway), null), "-Ddfs.checksum.combine.mode=COMPOSITE_CRC", "-update",
        "-pugpactx", "-delete", "-updateRoot", real.getUri() + "/data", gateway + "/data");
    assertThat(fs.getFileStatus(new Path("/data")).getPermission()).hasToString("rwxr-x---");
    assertThat(DFSTestUtil.readFileAsBytes(fs, file)).isEqualTo(data);
    FileStatus copy = fs.getFileStatus(file);
    assertThat(copy.getOwner() + ":" + copy.getGroup() + " " + copy.getPermission()).isEqualTo("daemon:daemon rw-r-----");
    assertThat(copy.getModificationTime()).isEqualTo(real.getFileStatus(file).getModificationTime());
    assertThat(fs.getXAttr(file, "user.k")).isEqualTo(Main.bytes(3));
    assertThat(fs.getFileStatus(new Path("/data/empty")).getLen()).isZero();
  }

  static void run(Tool tool, String... args) throws Exception {
    Configuration conf = Main.configuration(gateway);
    conf.setInt("mapreduce.client.completion.pollinterval", 100);
    conf.set("mapreduce.jobtracker.staging.root.dir", new File("staging").getAbsolutePath());
    assertThat(ToolRunner.run(conf, tool, args)).as(tool.getClass().getSimpleName()).isZero();
  }
}
