import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.TestDFSIO;
import org.apache.hadoop.util.ToolRunner;

/** The client of `cargo xtask bench hdfs`: {@code Bench URI write MIB|read MIB|names FILES|flush RECORDS}. */
public final class Bench {
  private static final int STREAMS = 4;
  private static final int THREADS = 8;

  private interface Operation {
    boolean apply(Path file) throws IOException;
  }

  private interface Flush {
    void apply(FSDataOutputStream out) throws IOException;
  }

  public static void main(String[] args) {
    try {
      Configuration conf = new Configuration();
      FileSystem.setDefaultUri(conf, URI.create(args[0]));
      int size = Integer.parseInt(args[2]);
      if (args[1].equals("names")) {
        FileSystem fs = FileSystem.get(conf);
        // The first round lets the JVMs of the client and of HDFS compile their code.
        names(fs, size);
        names(fs, size).forEach(System.out::println);
      } else if (args[1].equals("flush")) {
        System.out.println(flushes(FileSystem.get(conf), "hflush", size, FSDataOutputStream::hflush));
        System.out.println(flushes(FileSystem.get(conf), "hsync", size, FSDataOutputStream::hsync));
      } else {
        System.out.println(testDfsIo(conf, args[1], size));
      }
      System.exit(0);
    } catch (Exception failure) {
      failure.printStackTrace();
      System.exit(1);
    }
  }

  private static String row(String name, double value) {
    return "row: " + name + " = " + value;
  }

  /** TestDFSIO's throughput is that of one stream: all bytes divided by the sum of the tasks' times. */
  private static String testDfsIo(Configuration conf, String verb, int mib) throws Exception {
    java.nio.file.Path dir = java.nio.file.Path.of(System.getProperty("bench.dir"));
    java.nio.file.Path report = dir.resolve(verb + ".txt");
    conf.set("test.build.data", "/bench/io");
    conf.set("hadoop.tmp.dir", dir.resolve("client").toString());
    conf.set("mapreduce.jobtracker.staging.root.dir", dir.resolve("staging").toString());
    conf.setInt("mapreduce.local.map.tasks.maximum", STREAMS);
    conf.setInt("mapreduce.task.io.sort.mb", 1);
    conf.setInt("mapreduce.client.completion.pollinterval", 100);
    String[] args = {"-" + verb, "-nrFiles", "" + STREAMS, "-size", mib + "MB", "-resFile", report.toString()};
    if (ToolRunner.run(conf, new TestDFSIO(), args) != 0 || figure(report, "Total MBytes processed") != STREAMS * mib) {
      throw new IOException("TestDFSIO did not " + verb + " all data");
    }
    return row("TestDFSIO " + verb + ", MiB/s a stream", figure(report, "Throughput mb/sec"));
  }

  private static double figure(java.nio.file.Path report, String label) throws IOException {
    String line = Files.readAllLines(report).stream().filter(text -> text.contains(label)).findFirst().orElseThrow();
    return Double.parseDouble(line.split(":")[1]);
  }

  /** One stream waits for each record, as a write-ahead log does. Only the second round counts. */
  private static String flushes(FileSystem fs, String name, int records, Flush flush) throws IOException {
    Path file = new Path("/bench/" + name);
    byte[] record = new byte[1024];
    double seconds = 0;
    try (FSDataOutputStream out = fs.create(file)) {
      for (int round = 0; round < 2; round++) {
        long start = System.nanoTime();
        for (int number = 0; number < records; number++) {
          out.write(record);
          flush.apply(out);
        }
        seconds = (System.nanoTime() - start) / 1e9;
      }
    }
    if (fs.getFileStatus(file).getLen() != 2L * records * record.length) {
      throw new IOException(file + " lacks records");
    }
    return row(name + " of 1 KiB, calls/s", records / seconds);
  }

  private static List<String> names(FileSystem fs, int files) throws Exception {
    for (int thread = 0; thread < THREADS; thread++) {
      fs.mkdirs(directory(thread));
    }
    return List.of(
        measure("create", files, file -> {
          fs.create(file, false).close();
          return true;
        }),
        measure("stat", files, file -> fs.getFileStatus(file).isFile()),
        measure("rename", files, file -> fs.rename(file, file.suffix("-renamed"))),
        measure("delete", files, file -> fs.delete(file.suffix("-renamed"), false)));
  }

  private static Path directory(int thread) {
    return new Path("/bench/names/" + thread);
  }

  /** Each thread applies the operation to the files of its own directory. */
  private static String measure(String name, int files, Operation operation) throws Exception {
    List<Callable<Void>> tasks = new ArrayList<>();
    for (int thread = 0; thread < THREADS; thread++) {
      Path directory = directory(thread);
      tasks.add(() -> {
        for (int number = 0; number < files; number++) {
          Path file = new Path(directory, "file-" + number);
          if (!operation.apply(file)) {
            throw new IOException(name + " failed for " + file);
          }
        }
        return null;
      });
    }
    ExecutorService threads = Executors.newFixedThreadPool(THREADS);
    long start = System.nanoTime();
    for (Future<Void> task : threads.invokeAll(tasks)) {
      task.get();
    }
    double seconds = (System.nanoTime() - start) / 1e9;
    threads.shutdown();
    return row(name + ", files/s", THREADS * files / seconds);
  }
}
