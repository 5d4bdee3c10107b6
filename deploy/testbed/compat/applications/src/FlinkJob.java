import java.time.Duration;
import java.util.List;
import java.util.stream.LongStream;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.MemorySize;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.bucketassigners.BasePathBucketAssigner;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.DefaultRollingPolicy;

/**
 * Runs the exactly-once file sink, with checkpoints on the same file system, over hdfs:// and on the mount.
 *
 * <p>The sink's file stays open across checkpoints. After the task's failure, Flink must therefore recover the file's
 * lease, truncate it to the length in the last checkpoint, and append to it.
 */
public final class FlinkJob {
  private static final long RECORDS = 40_000;
  private static final String PADDING = " " + "x".repeat(200);
  /** Enough to overflow the client's buffers, so that the file is longer than the checkpoint says. */
  private static final long RECORDS_AFTER_CHECKPOINT = 1_000;

  private enum Stage { WRITING, CHECKPOINTED, KILLED, CHECKPOINTED_AGAIN, FAILED }

  // The task runs in this JVM, and these fields outlive its failure.
  private static volatile Stage stage;
  private static volatile long restoredCount;
  private static volatile long countAtFailure;

  public static void main(String[] args) {
    Suite.run(() -> {
      for (String root : List.of(Suite.HDFS + "/flink/hdfs", Suite.MOUNT + "/flink/mount")) {
        stage = Stage.WRITING;
        restoredCount = 0;
        execute(root);
        Suite.check(root + ": the task failed after the nodes died", stage, Stage.FAILED);
        Suite.check(root + ": the task restored its state from a checkpoint", restoredCount > 0, true);
        Suite.check(root + ": the task repeated records", restoredCount < countAtFailure, true);
        List<String> expected = LongStream.rangeClosed(1, RECORDS).mapToObj(n -> line(n, n)).sorted().toList();
        List<String> lines = Suite.lines(root + "/output").stream().sorted().toList();
        Suite.check(root + ": each record is in the output once", lines, expected);
        Suite.startNodes();
      }
    });
  }

  private static String line(long record, long count) {
    return record + " " + count + PADDING;
  }

  private static void execute(String root) throws Exception {
    Configuration conf = new Configuration();
    for (String key : List.of("rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host")) {
      conf.setString(key, "127.0.0.1");
    }
    conf.setString("execution.checkpointing.interval", "500 ms");
    conf.setString("execution.checkpointing.min-pause", "500 ms");
    conf.setString("execution.checkpointing.dir", root + "/checkpoints");
    // Small state would otherwise be stored in the checkpoint's metadata, which the job manager keeps in memory.
    conf.setString("execution.checkpointing.data-inline-threshold", "0");
    // Any failure but the planned one fails the job.
    conf.setString("restart-strategy.type", "fixed-delay");
    conf.setString("restart-strategy.fixed-delay.attempts", "1");
    conf.setString("heartbeat.timeout", Suite.DEADLINE_SECONDS + " s");
    conf.setString("pekko.ask.timeout", Suite.DEADLINE_SECONDS + " s");
    StreamExecutionEnvironment env = StreamExecutionEnvironment.createLocalEnvironment(1, conf);
    FileSink<String> sink = FileSink.forRowFormat(new Path(root + "/output"), new SimpleStringEncoder<String>())
        .withBucketAssigner(new BasePathBucketAssigner<>())
        .withRollingPolicy(DefaultRollingPolicy.builder()
            .withMaxPartSize(MemorySize.ofMebiBytes(5))
            .withRolloverInterval(Duration.ofHours(1))
            .withInactivityInterval(Duration.ofHours(1))
            .build())
        .build();
    env.fromSequence(1, RECORDS).map(new Counter()).sinkTo(sink);
    env.execute();
  }

  /** Numbers the records from its checkpointed state, and causes the faults. */
  private static final class Counter implements MapFunction<Long, String>, CheckpointedFunction, CheckpointListener {
    private transient ListState<Long> state;
    private long count;
    private long countAtSnapshot;
    private long countAtKill;
    private long countAtStage;

    @Override
    public String map(Long record) throws Exception {
      boolean isDue = count >= countAtStage + RECORDS_AFTER_CHECKPOINT;
      if (stage == Stage.WRITING || stage == Stage.KILLED) {
        // The input must last until the next checkpoint.
        Thread.sleep(10);
      } else if (stage == Stage.CHECKPOINTED && isDue) {
        Suite.killNodes();
        countAtKill = count;
        stage = Stage.KILLED;
      } else if (stage == Stage.CHECKPOINTED_AGAIN && isDue && count > countAtSnapshot) {
        countAtFailure = count;
        stage = Stage.FAILED;
        throw new IllegalStateException("the planned failure");
      }
      return line(record, ++count);
    }

    @Override
    public void notifyCheckpointComplete(long checkpoint) {
      if ((stage == Stage.WRITING || stage == Stage.KILLED) && countAtSnapshot > countAtKill) {
        stage = stage == Stage.WRITING ? Stage.CHECKPOINTED : Stage.CHECKPOINTED_AGAIN;
        countAtStage = count;
      }
    }

    @Override
    public void snapshotState(FunctionSnapshotContext context) throws Exception {
      state.update(List.of(count));
      countAtSnapshot = count;
    }

    @Override
    public void initializeState(FunctionInitializationContext context) throws Exception {
      state = context.getOperatorStateStore().getListState(new ListStateDescriptor<>("count", Long.class));
      for (long stored : state.get()) {
        count = stored;
        restoredCount = stored;
      }
    }
  }
}
