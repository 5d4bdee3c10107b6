import static org.assertj.core.api.Assertions.assertThat;

import java.io.ByteArrayOutputStream;
import java.io.InputStream;
import java.io.PrintStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.stream.Stream;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.util.ToolRunner;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Runs each line of shell.txt with `hadoop fs` on real HDFS and on a gateway, and compares output and exit code. */
public final class Shell {
  @TestFactory
  Stream<DynamicTest> commandsBehaveAsOnHdfs() throws Exception {
    Files.writeString(Path.of("small"), "one\ntwo\n");
    Files.write(Path.of("large"), Main.bytes((2 << 20) + 12_345));
    URI real = Main.realHdfs().getURI();
    URI gateway = Main.gateway("hdfs", "A");
    try (InputStream script = Shell.class.getResourceAsStream("shell.txt")) {
      return new String(script.readAllBytes(), StandardCharsets.UTF_8).lines()
          .filter(line -> !line.isEmpty() && !line.startsWith("#"))
          .map(line -> DynamicTest.dynamicTest(line, () -> {
            String arguments = line.replaceFirst("^! ", "");
            String expected = run(real, arguments);
            assertThat(run(gateway, arguments)).as(line).isEqualTo(expected);
            assertThat(expected.startsWith("exit 0\n")).as("%s: %s", line, expected).isEqualTo(arguments.equals(line));
          }));
    }
  }

  /** The exit code and both outputs, without the file system's address and the times of day. */
  private static String run(URI uri, String line) throws Exception {
    PrintStream out = System.out;
    PrintStream err = System.err;
    ByteArrayOutputStream printed = new ByteArrayOutputStream();
    ByteArrayOutputStream errors = new ByteArrayOutputStream();
    System.setOut(new PrintStream(printed, true));
    System.setErr(new PrintStream(errors, true));
    try {
      int code = ToolRunner.run(Main.configuration(uri), new FsShell(), line.split(" "));
      return ("exit " + code + "\n" + printed.toString(StandardCharsets.ISO_8859_1) + "\nerrors:\n" + errors)
          .replace(uri.toString(), "")
          .replaceAll("\\d{4}-\\d\\d-\\d\\d \\d\\d:\\d\\d", "TIME");
    } finally {
      System.setOut(out);
      System.setErr(err);
    }
  }
}
