import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.junit.jupiter.api.Test;

/** Events that affect a whole cluster or gateway. The tests have a cluster of their own, whose datanodes are full. */
public final class Outages extends GatewayTest {
  private static final String CLUSTER = System.getenv("DFS_FULL_CLUSTER");

  @Test
  void restoringTheRootKeepsTheStateOfTheGateways() throws Exception {
    dfs(CLUSTER, "mkdir", "/.hdfs-tokens");
    dfs(CLUSTER, "touch", "/.hdfs-tokens/cancelled", "/removed");
    dfs(CLUSTER, "snapshot", "create", "old");
    dfs(CLUSTER, "rm", "/.hdfs-tokens/cancelled", "/removed");
    try (GatewayProcess gateway = new GatewayProcess(CLUSTER)) {
      gateway.start("--hdfs-id-range=70000-70002");
      assertThat(client(gateway, "unknown").exists(new Path("/removed"))).isFalse();
      dfs(CLUSTER, "snapshot", "restore", "old", "/");
      DistributedFileSystem fs = client(gateway, "hdfs");
      assertThat(fs.exists(new Path("/removed"))).isTrue();
      assertThat(fs.listStatus(new Path("/.hdfs-tokens"))).isEmpty();
      assertThat(fs.listStatus(new Path("/.hdfs-names"))).hasSize(1);
      assertThat(gateway.stop()).isZero();
    }
  }
}
