import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestDescriptor;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;
import org.junit.platform.launcher.listeners.TestExecutionSummary;

/** Runs the tests of classes and their nested classes, and prints their numbers: {@code Main CLASS,... [SCHEME]}. */
public final class Main {
  /** The file system that the contract tests use. */
  static String scheme = "hdfs";

  private static int excluded = 0;

  public static void main(String[] args) throws Exception {
    if (args.length > 1) {
      scheme = args[1];
    }
    List<Class<?>> classes = new ArrayList<>();
    for (String name : args[0].split(",")) {
      classes.add(Class.forName(name));
      classes.addAll(Arrays.asList(Class.forName(name).getClasses()));
    }
    Set<String> exclusions = exclusions();
    SummaryGeneratingListener listener = new SummaryGeneratingListener();
    LauncherFactory.create().execute(
        LauncherDiscoveryRequestBuilder.request()
            .selectors(classes.stream().map(DiscoverySelectors::selectClass).toList())
            .filters((PostDiscoveryFilter) test -> filter(test, exclusions))
            .build(),
        listener);

    TestExecutionSummary summary = listener.getSummary();
    for (TestExecutionSummary.Failure failure : summary.getFailures()) {
      failure.getException().printStackTrace(System.out);
    }
    for (TestExecutionSummary.Failure failure : summary.getFailures()) {
      System.out.printf("failed: %s: %.300s%n", failure.getTestIdentifier().getUniqueId(), failure.getException());
    }
    long skipped = summary.getTestsAbortedCount() + summary.getTestsSkippedCount();
    System.out.printf("result: %d passed, %d skipped, %d excluded%n", summary.getTestsSucceededCount(), skipped, excluded);
    // Hadoop leaves threads running, and its shutdown hooks would wait for the streams that the tests abandoned.
    Runtime.getRuntime().halt(summary.getTotalFailureCount() == 0 ? 0 : 1);
  }

  private static Set<String> exclusions() throws IOException {
    try (InputStream list = Main.class.getResourceAsStream("excluded.txt")) {
      return new String(list.readAllBytes(), StandardCharsets.UTF_8).lines()
          .filter(line -> line.startsWith(scheme + " "))
          .map(line -> line.split(" ")[1])
          .collect(Collectors.toSet());
    }
  }

  private static FilterResult filter(TestDescriptor test, Set<String> exclusions) {
    if (test.getSource().orElse(null) instanceof MethodSource method) {
      String name = method.getJavaClass().getSimpleName();
      if (exclusions.contains(name) || exclusions.contains(name + "." + method.getMethodName())) {
        excluded++;
        return FilterResult.excluded("listed in excluded.txt");
      }
    }
    return FilterResult.included("not listed");
  }

  /** The URI of gateway A, B or C. */
  static URI gateway(String scheme, String name) {
    return URI.create(scheme + "://" + System.getenv("GATEWAY_" + name + (scheme.equals("hdfs") ? "_RPC" : "_WEB")));
  }

  /** A configuration with the block size of the gateways, and without Hadoop's pauses before retries. */
  static Configuration configuration(URI defaultFileSystem) {
    Configuration conf = new Configuration();
    FileSystem.setDefaultUri(conf, defaultFileSystem);
    conf.set("hadoop.tmp.dir", new File("tmp").getAbsolutePath());
    conf.setLong("dfs.blocksize", 1 << 20);
    conf.setInt("dfs.client.retry.window.base", 10);
    return conf;
  }

  /** Starts real HDFS in this process, on loopback. */
  static MiniDFSCluster realHdfs() throws IOException {
    Configuration conf = configuration(URI.create("file:///"));
    conf.set("dfs.permissions.superusergroup", "root");
    conf.setLong("dfs.namenode.fs-limits.min-block-size", 0);
    MiniDFSCluster cluster = new MiniDFSCluster.Builder(conf, new File("hdfs").getAbsoluteFile()).numDataNodes(3).build();
    cluster.waitActive();
    return cluster;
  }

  static byte[] bytes(int length) {
    byte[] bytes = new byte[length];
    new Random(length).nextBytes(bytes);
    return bytes;
  }
}
