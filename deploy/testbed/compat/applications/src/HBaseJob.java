import java.io.File;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hbase.HBaseConfiguration;
import org.apache.hadoop.hbase.LocalHBaseCluster;
import org.apache.hadoop.hbase.NamespaceDescriptor;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.ColumnFamilyDescriptorBuilder;
import org.apache.hadoop.hbase.client.Connection;
import org.apache.hadoop.hbase.client.ConnectionFactory;
import org.apache.hadoop.hbase.client.Put;
import org.apache.hadoop.hbase.client.Table;
import org.apache.hadoop.hbase.client.TableDescriptorBuilder;
import org.apache.hadoop.hbase.regionserver.HRegionServer;
import org.apache.hadoop.hbase.zookeeper.MiniZooKeeperCluster;
import org.apache.hadoop.metrics2.lib.DefaultMetricsSystem;

/** HBase takes rows with each WAL provider while its gateways fail in turn, and then recovers them from its logs. */
public final class HBaseJob {
  private static final TableName TABLE = TableName.valueOf("records");
  private static final byte[] FAMILY = {'f'};

  public static void main(String[] args) {
    Suite.run(() -> {
      // Lets one process have several region servers.
      DefaultMetricsSystem.setMiniClusterMode(true);
      Configuration conf = HBaseConfiguration.create();
      for (String role : List.of("master", "regionserver")) {
        conf.set("hbase." + role + ".ipc.address", "127.0.0.1");
        conf.setInt("hbase." + role + ".port", 0);
        conf.setInt("hbase." + role + ".info.port", -1);
      }
      conf.set("hbase.master.hostname", "localhost");
      conf.set("hbase.unsafe.regionserver.hostname", "localhost");
      conf.set("hbase.tmp.dir", new File("tmp").getAbsolutePath());
      conf.set("hbase.zookeeper.quorum", "127.0.0.1");
      conf.setInt("hbase.zookeeper.property.clientPort", new MiniZooKeeperCluster(conf).startup(new File("zookeeper")));
      try (GatewayPair gateways = new GatewayPair(conf)) {
        for (String provider : List.of("asyncfs", "filesystem")) {
          run(gateways, new Configuration(conf), provider);
        }
      }
    });
  }

  private static void run(GatewayPair gateways, Configuration conf, String provider) throws Exception {
    conf.set("hbase.wal.provider", provider);
    conf.set("hbase.rootdir", "hdfs://dfs/hbase-" + provider);
    conf.set("zookeeper.znode.parent", "/" + provider);
    LocalHBaseCluster cluster = new LocalHBaseCluster(conf, 1, 1);
    cluster.startup();
    try (Connection connection = ConnectionFactory.createConnection(conf); Table table = connection.getTable(TABLE)) {
      connection.getAdmin().createTable(
          TableDescriptorBuilder.newBuilder(TABLE).setColumnFamily(ColumnFamilyDescriptorBuilder.of(FAMILY)).build());
      HRegionServer server = cluster.getRegionServer(0);
      AtomicInteger count = new AtomicInteger();
      GatewayPair.Writer writer = record -> {
        table.put(new Put(record.getBytes()).addColumn(FAMILY, FAMILY, record.getBytes()));
        // Hadoop's client gives up a stream after five recoveries without a write, so the master's log needs writes too.
        if (count.incrementAndGet() % 25 == 0) {
          connection.getAdmin().createNamespace(NamespaceDescriptor.create("n" + count).build());
        }
      };
      List<String> written = gateways.failInTurn(6, 25, List.of(writer));
      Suite.check(provider + ": both servers still run", server.isStopped() || cluster.getMaster(0).isStopped(), false);

      // An aborted server does not flush, so its successor has only the logs.
      cluster.addRegionServer().start();
      server.abort("the test discards the rows in memory");
      cluster.getRegionServers().get(0).join();
      List<String> found = new ArrayList<>();
      table.getScanner(FAMILY).forEach(row -> found.add(new String(row.value())));
      Suite.check(provider + ": the logs hold every acknowledged row", found, written);
    }
    cluster.shutdown();
  }
}
