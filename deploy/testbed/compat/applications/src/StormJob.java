import java.io.File;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.storm.Config;
import org.apache.storm.LocalCluster;
import org.apache.storm.hdfs.bolt.HdfsBolt;
import org.apache.storm.hdfs.bolt.format.DefaultFileNameFormat;
import org.apache.storm.hdfs.bolt.format.DelimitedRecordFormat;
import org.apache.storm.hdfs.bolt.rotation.FileSizeRotationPolicy;
import org.apache.storm.hdfs.bolt.sync.CountSyncPolicy;
import org.apache.storm.hdfs.common.rotation.MoveFileAction;
import org.apache.storm.shade.org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.storm.shade.org.apache.zookeeper.server.ZooKeeperServer;
import org.apache.storm.spout.SpoutOutputCollector;
import org.apache.storm.task.TopologyContext;
import org.apache.storm.topology.OutputFieldsDeclarer;
import org.apache.storm.topology.TopologyBuilder;
import org.apache.storm.topology.base.BaseRichSpout;
import org.apache.storm.tuple.Fields;
import org.apache.storm.tuple.Values;

/** Runs two HDFS bolts that sync, rotate and move their files while nodes die. */
public final class StormJob {
  private static final int TUPLES = 6_000;
  private static final String PADDING = "x".repeat(200);

  // The topology runs in this JVM.
  private static final AtomicInteger acknowledged = new AtomicInteger();
  private static final AtomicInteger failed = new AtomicInteger();
  private static volatile boolean killed;

  public static void main(String[] args) {
    Suite.run(() -> {
      Path rotated = new Path(Suite.HDFS + "/storm/rotated");
      rotated.getFileSystem(new Configuration()).mkdirs(rotated);
      HdfsBolt bolt = new HdfsBolt()
          .withFsUrl(Suite.HDFS)
          .withFileNameFormat(new DefaultFileNameFormat().withPath("/storm/open"))
          .withRecordFormat(new DelimitedRecordFormat())
          .withSyncPolicy(new CountSyncPolicy(50))
          .withRotationPolicy(new FileSizeRotationPolicy(128, FileSizeRotationPolicy.Units.KB))
          .addRotationAction(new MoveFileAction().toDestination("/storm/rotated"))
          .withTickTupleIntervalSeconds(1);
      TopologyBuilder topology = new TopologyBuilder();
      topology.setSpout("numbers", new Numbers());
      topology.setBolt("files", bolt, 2).shuffleGrouping("numbers");
      Config conf = new Config();
      conf.setMaxSpoutPending(500);
      conf.setMessageTimeoutSecs((int) Suite.DEADLINE_SECONDS);
      cluster().submitTopology("files", conf, topology.createTopology());

      Suite.waitUntil("a third of the tuples are acknowledged", () -> acknowledged.get() >= TUPLES / 3);
      Suite.killNodes();
      killed = true;
      Suite.waitUntil("all tuples are answered", () -> acknowledged.get() + failed.get() == TUPLES);
      Suite.check("no tuple failed", failed.get(), 0);
      Suite.check("the bolts moved their full files", Suite.lines(rotated.toString()).size() > TUPLES / 2, true);
      // The bolts still have their last files open.
      List<String> expected = IntStream.range(0, TUPLES).mapToObj(n -> n + "," + PADDING).sorted().toList();
      for (String root : List.of(Suite.HDFS, Suite.MOUNT)) {
        List<String> lines = Suite.lines(root + "/storm").stream().sorted().toList();
        Suite.check(root + ": each acknowledged tuple is in the files once", lines, expected);
      }
    });
  }

  /** Storm's own ZooKeeper would listen on all addresses. */
  private static LocalCluster cluster() throws Exception {
    File dir = new File("zookeeper");
    ServerCnxnFactory zookeeper = ServerCnxnFactory.createFactory(new InetSocketAddress("127.0.0.1", 0), 0);
    ZooKeeperServer server = new ZooKeeperServer(dir, dir, 10_000);
    zookeeper.startup(server);
    return new LocalCluster.Builder()
        .withSupervisors(1)
        .withDaemonConf(Config.STORM_ZOOKEEPER_SERVERS, List.of("127.0.0.1"))
        .withDaemonConf(Config.STORM_ZOOKEEPER_PORT, zookeeper.getLocalPort())
        .withDaemonConf(Config.STORM_LOCAL_HOSTNAME, "localhost")
        // On a busy machine, Storm would otherwise restart a worker that is only slow.
        .withDaemonConf("nimbus.task.timeout.secs", Suite.DEADLINE_SECONDS)
        .withDaemonConf("supervisor.worker.timeout.secs", Suite.DEADLINE_SECONDS)
        .build();
  }

  private static final class Numbers extends BaseRichSpout {
    private transient SpoutOutputCollector collector;
    private int next;

    @Override
    public void open(Map<String, Object> conf, TopologyContext context, SpoutOutputCollector collector) {
      this.collector = collector;
    }

    /** Holds back the last third until the nodes are dead. */
    @Override
    public void nextTuple() {
      if (next < (killed ? TUPLES : TUPLES * 2 / 3)) {
        collector.emit(new Values(next, PADDING), next++);
      }
    }

    @Override
    public void ack(Object id) {
      acknowledged.incrementAndGet();
    }

    @Override
    public void fail(Object id) {
      failed.incrementAndGet();
    }

    @Override
    public void declareOutputFields(OutputFieldsDeclarer declarer) {
      declarer.declare(new Fields("number", "padding"));
    }
  }
}
