import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;

/** What the jobs share: counted checks, and requests for faults, which `cargo xtask compat` carries out. */
final class Suite {
  static final String HDFS = "hdfs://" + System.getenv("GATEWAY_A_RPC");
  static final String MOUNT = "file://" + System.getenv("DFS_MOUNT");
  static final long DEADLINE_SECONDS = 300;

  private static int passed = 0;

  interface Body {
    void run() throws Exception;
  }

  /** Prints the number of checks if all passed, and ends the process, in which the engines leave threads running. */
  static void run(Body body) {
    try {
      body.run();
      System.out.printf("result: %d passed%n", passed);
      Runtime.getRuntime().halt(0);
    } catch (Throwable failure) {
      failure.printStackTrace(System.out);
      Runtime.getRuntime().halt(1);
    }
  }

  static void check(String what, Object actual, Object expected) {
    if (!expected.equals(actual)) {
      throw new AssertionError(String.format("%s: expected %.500s, but found %.500s", what, expected, actual));
    }
    System.out.println("passed: " + what);
    passed++;
  }

  /** Returns when the leader and a datanode are dead. */
  static void killNodes() throws Exception {
    request("kill-nodes");
  }

  /** Returns when all nodes run and the cluster is healthy. */
  static void startNodes() throws Exception {
    request("start-nodes");
  }

  private static void request(String name) throws Exception {
    File request = new File(name);
    request.createNewFile();
    waitUntil("the request " + name + " is served", () -> !request.exists());
  }

  static void waitUntil(String what, Callable<Boolean> holds) throws Exception {
    long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(DEADLINE_SECONDS);
    while (!holds.call()) {
      if (System.nanoTime() > end) {
        throw new AssertionError("timed out waiting until " + what);
      }
      Thread.sleep(20);
    }
  }

  /** The lines of all files below a directory, except those of hidden files. */
  static List<String> lines(String directory) throws IOException {
    List<String> lines = new ArrayList<>();
    FileSystem fs = new Path(directory).getFileSystem(new Configuration());
    for (RemoteIterator<LocatedFileStatus> files = fs.listFiles(new Path(directory), true); files.hasNext(); ) {
      Path file = files.next().getPath();
      if (!file.getName().startsWith(".")) {
        try (BufferedReader reader = new BufferedReader(new InputStreamReader(fs.open(file), StandardCharsets.UTF_8))) {
          reader.lines().forEach(lines::add);
        }
      }
    }
    return lines;
  }
}
