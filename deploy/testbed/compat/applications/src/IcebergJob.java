import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.DataFiles;
import org.apache.iceberg.FileScanTask;
import org.apache.iceberg.PartitionSpec;
import org.apache.iceberg.Schema;
import org.apache.iceberg.Table;
import org.apache.iceberg.hadoop.HadoopTables;
import org.apache.iceberg.io.OutputFile;
import org.apache.iceberg.types.Types;
import org.apache.iceberg.util.LockManagers;

/** Two writers race to commit to one Iceberg table, by renames, while their gateways fail in turn. */
public final class IcebergJob {
  private static final String TABLE = "hdfs://dfs/iceberg";

  public static void main(String[] args) {
    Suite.run(() -> {
      Configuration conf = new Configuration();
      conf.set("iceberg.tables.hadoop.lock-impl", NoLocks.class.getName());
      try (GatewayPair gateways = new GatewayPair(conf)) {
        Schema schema = new Schema(Types.NestedField.required(1, "id", Types.LongType.get()));
        new HadoopTables(conf).create(schema, PartitionSpec.unpartitioned(),
            Map.of("commit.retry.num-retries", "1000", "commit.retry.max-wait-ms", "200"), TABLE);
        List<String> committed = gateways.failInTurn(9, 3, List.of(writer(conf), writer(conf)));

        Table table = new HadoopTables(conf).load(TABLE);
        List<String> found = new ArrayList<>();
        for (FileScanTask task : table.newScan().planFiles()) {
          try (var in = table.io().newInputFile(task.file().location()).newStream()) {
            found.add(new String(in.readAllBytes()));
          }
        }
        Suite.check("the table has each committed file once", found.stream().sorted().toList(), committed);
        Suite.check("each commit made one snapshot", table.history().size(), committed.size());
      }
    });
  }

  /** Iceberg does not parse a data file when it commits it, so the file holds only the record. */
  private static GatewayPair.Writer writer(Configuration conf) {
    Table table = new HadoopTables(conf).load(TABLE);
    return record -> {
      OutputFile file = table.io().newOutputFile(TABLE + "/data/" + record + ".avro");
      try (var out = file.create()) {
        out.write(record.getBytes());
      }
      table.newFastAppend()
          .appendFile(DataFiles.builder(table.spec()).withInputFile(file.toInputFile()).withRecordCount(1).build())
          .commit();
    };
  }

  /** Replaces Iceberg's lock within the process, so that the writers race as two processes would. */
  public static final class NoLocks extends LockManagers.BaseLockManager {
    @Override
    public boolean acquire(String entity, String owner) {
      return true;
    }

    @Override
    public boolean release(String entity, String owner) {
      return true;
    }
  }
}
