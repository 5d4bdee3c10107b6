import static org.apache.spark.sql.functions.col;
import static org.apache.spark.sql.functions.expr;

import java.io.File;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.spark.api.java.function.FilterFunction;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

/** Writes a partitioned Parquet table over each protocol while nodes die, and reads it over all three. */
public final class SparkJob {
  private static final long ROWS = 60_000;
  private static final int TASKS = 6;
  private static final int PARTITIONS = 3;
  /** The same directory by three routes. */
  private static final List<String> ROOTS =
      List.of(Suite.HDFS + "/buckets/spark", "s3a://spark", Suite.MOUNT + "/buckets/spark");

  private static final AtomicBoolean killed = new AtomicBoolean();

  public static void main(String[] args) {
    Suite.run(() -> {
      SparkSession spark = session();
      List<Row> expected = summary(table(spark.range(ROWS)));
      for (String writer : ROOTS) {
        String name = "/by-" + scheme(writer);
        killed.set(false);
        Dataset<Long> ids = spark.range(0, ROWS, 1, TASKS).filter((FilterFunction<Long>) SparkJob::killHalfway);
        table(ids).write().partitionBy("part").parquet(writer + name);
        Suite.check("nodes died during the write over " + scheme(writer), killed.get(), true);
        for (String reader : ROOTS) {
          String what = "written over " + scheme(writer) + " and read over " + scheme(reader);
          Suite.check(what, summary(spark.read().parquet(reader + name)), expected);
        }
        Suite.startNodes();
      }
      spark.stop();
    });
  }

  /** At that row, some tasks have committed their files, one is running, and others have yet to start. */
  private static boolean killHalfway(Long id) throws Exception {
    if (id == ROWS / 2) {
      Suite.killNodes();
      killed.set(true);
    }
    return true;
  }

  private static Dataset<Row> table(Dataset<Long> ids) {
    return ids.select(col("id"), expr("cast(id % " + PARTITIONS + " as int) part"), expr("sha2(string(id), 512) text"));
  }

  /** The number of rows and a checksum of each partition. */
  private static List<Row> summary(Dataset<Row> table) {
    Dataset<Row> sums = table.groupBy("part").agg(expr("count(*)"), expr("bit_xor(xxhash64(id, text))"));
    return sums.collectAsList().stream().sorted((a, b) -> a.getInt(0) - b.getInt(0)).toList();
  }

  private static String scheme(String uri) {
    return uri.split(":")[0];
  }

  /** A local master does not retry tasks, so any error that reaches a task fails the job. */
  private static SparkSession session() {
    return SparkSession.builder()
        .master("local[2]")
        .config("spark.driver.host", "127.0.0.1")
        .config("spark.driver.bindAddress", "127.0.0.1")
        .config("spark.ui.enabled", false)
        .config("spark.local.dir", new File("local").getAbsolutePath())
        .config("spark.sql.shuffle.partitions", 1)
        .config("spark.hadoop.hadoop.tmp.dir", new File("tmp").getAbsolutePath())
        // With one provider of credentials and a fixed region, the SDK contacts nothing but the gateway.
        .config("spark.hadoop.fs.s3a.endpoint", "http://" + System.getenv("S3_ADDRESS"))
        .config("spark.hadoop.fs.s3a.endpoint.region", "us-east-1")
        .config("spark.hadoop.fs.s3a.path.style.access", true)
        .config("spark.hadoop.fs.s3a.aws.credentials.provider", "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider")
        .config("spark.hadoop.fs.s3a.access.key", System.getenv("S3_ACCESS_KEY"))
        .config("spark.hadoop.fs.s3a.secret.key", System.getenv("S3_SECRET_KEY"))
        .getOrCreate();
  }
}
