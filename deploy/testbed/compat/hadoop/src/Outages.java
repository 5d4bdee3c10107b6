import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.File;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.server.namenode.SafeModeException;
import org.junit.jupiter.api.Test;

/** Events that affect a whole cluster or gateway. The tests have two clusters of their own, of which one is full. */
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

  @Test
  void aWriterLearnsThatTheClusterIsFullAndItsFileIsClosed() throws Exception {
    try (GatewayProcess gateway = new GatewayProcess(CLUSTER)) {
      gateway.start();
      DistributedFileSystem fs = client(gateway, "hdfs");
      await("the leader knows that the disks are full", () -> fs.getStatus().getRemaining() == 0);
      FSDataOutputStream out = fs.create(file);
      out.write(1);
      assertThatThrownBy(out::hflush).hasMessageContaining("the cluster is full");
      assertThat(fs.isFileClosed(file)).isTrue();
    }
  }

  @Test
  void clientsLeaveAGatewayWhoseKeyIsRevoked() throws Exception {
    dfs(CLUSTER, "cluster", "key", "revoked");
    try (GatewayProcess revoked = new GatewayProcess(new File(CLUSTER).getParent() + "/revoked");
        GatewayProcess healthy = new GatewayProcess(CLUSTER)) {
      revoked.start();
      healthy.start();
      DistributedFileSystem fs = failingOver(revoked.rpc(), healthy.rpc());
      fs.mkdirs(file);
      dfs(CLUSTER, "cluster", "revoke", "revoked");
      assertThat(fs.rename(file, file.suffix("2"))).isTrue();
      assertRemote("StandbyException", () -> client(revoked, "hdfs").listStatus(dir));
    }
  }

  @Test
  void clientsSeeTheSafeModeOfARestoredCluster() throws Exception {
    String restored = System.getenv("DFS_SMALL_CLUSTER");
    File home = new File(restored).getParentFile();
    dfs(restored, "backup", "create", home + "/backups");
    dfs(restored, "down");
    assertThat(new File(home, "nn1/data").renameTo(new File(home, "lost"))).isTrue();
    dfs(restored, "backup", "restore", home + "/backups", "--config=" + home + "/nn1/namenode.toml");
    assertThat(new ProcessBuilder(home + "/nn1.start").inheritIO().start().waitFor()).isZero();
    try (GatewayProcess gateway = new GatewayProcess(restored)) {
      gateway.start();
      DistributedFileSystem fs = client(gateway, "hdfs");
      assertThat(fs.isInSafeMode()).isTrue();
      assertThatThrownBy(() -> fs.mkdirs(dir)).isInstanceOf(SafeModeException.class);
      dfs(restored, "safe-mode", "leave", "--force");
      assertThat(fs.isInSafeMode()).isFalse();
    }
  }
}
