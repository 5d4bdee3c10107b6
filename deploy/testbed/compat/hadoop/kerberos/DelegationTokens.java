import static org.assertj.core.api.Assertions.assertThat;

import java.security.MessageDigest;
import java.util.Arrays;
import java.util.HexFormat;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.ClientProtocol;
import org.apache.hadoop.hdfs.security.token.delegation.DelegationTokenIdentifier;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.token.Token;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The life of a delegation token, across gateways. */
public final class DelegationTokens extends KerberosTest {
  private static final long DAY_MS = 86_400_000;
  private Token<DelegationTokenIdentifier> token;

  @BeforeEach
  void issue() throws Exception {
    token = client("daemon").getDelegationToken("rm/localhost@" + Realm.NAME);
  }

  @Test
  void onlyTheRenewerRenewsAndOnlyWithATicket() throws Exception {
    DelegationTokenIdentifier fields = token.decodeIdentifier();
    assertThat(fields.getOwner() + " " + fields.getRenewer()).isEqualTo("daemon sys");
    long first = superuser.getFileStatus(record(token)).getModificationTime();
    long renewed = calls(client("rm/localhost")).renewDelegationToken(token);
    assertThat(renewed).isBetween(first + 1, System.currentTimeMillis() + DAY_MS);
    assertThat(superuser.getFileStatus(record(token)).getModificationTime()).isEqualTo(renewed);
    assertRefused("only its renewer", () -> calls(client("daemon")).renewDelegationToken(token));
    assertRefused("only its owner or its renewer", () -> calls(client("bin")).cancelDelegationToken(token));
    DistributedFileSystem task = client(client("rm/localhost").getDelegationToken(""), conf(gateway.rpc()));
    assertRefused("renewed only with Kerberos", () -> calls(task).renewDelegationToken(token));
    assertRefused("issued only with Kerberos", () -> task.getDelegationToken(""));
  }

  @Test
  void aForgedTokenIsRefused() throws Exception {
    DelegationTokenIdentifier fields = token.decodeIdentifier();
    fields.setOwner(new Text("hdfs"));
    for (byte[][] parts : new byte[][][] {{fields.getBytes(), token.getPassword()}, {token.getIdentifier(), new byte[32]}}) {
      Token<DelegationTokenIdentifier> forged = new Token<>(parts[0], parts[1], token.getKind(), token.getService());
      assertRefused("password is wrong", () -> use(forged, gateway));
      assertRefused("password is wrong", () -> calls(client("rm/localhost")).renewDelegationToken(forged));
      assertRefused("password is wrong", () -> calls(client("rm/localhost")).cancelDelegationToken(forged));
    }
    // A gateway that can read the whole cluster, but lacks the secret, cannot compute the password.
    try (GatewayProcess other = new GatewayProcess()) {
      Realm.writeSecret("other", 32);
      other.start(flags("--hdfs-secret=other"));
      assertRefused("--hdfs-secret", () -> use(token, other));
    }
  }

  @Test
  void anExpiredTokenIsRefusedAndItsRecordIsRemovedLater() throws Exception {
    try (GatewayProcess brief = new GatewayProcess()) {
      brief.start(flags("--hdfs-token-renewal=1s", "--hdfs-token-lifetime=1h"));
      var expired = client(Realm.logIn("daemon"), conf(brief.rpc())).getDelegationToken("sys");
      Thread.sleep(1100);
      assertRefused("has expired", () -> use(expired, gateway));
      assertRefused("has expired", () -> calls(client("rm/localhost")).renewDelegationToken(expired));

      superuser.setTimes(record(expired), System.currentTimeMillis() + DAY_MS, -1);
      assertThat(calls(client("rm/localhost")).renewDelegationToken(expired))
          .as("no renewal exceeds the lifetime").isEqualTo(expired.decodeIdentifier().getMaxDate());

      superuser.setTimes(record(expired), System.currentTimeMillis() - DAY_MS, -1);
      brief.stop();
      brief.startAgain();
      GatewayTest.await("the record is gone", () -> !superuser.exists(record(expired)));
      assertThat(use(token, brief)).isEqualTo("daemon");
    }
  }

  @Test
  void recordsAreEmptyAndCountOnlyWhileUsersCannotChangeThem() throws Exception {
    Path records = record(token).getParent();
    assertThat(superuser.getContentSummary(records).getLength()).isZero();
    assertThat(superuser.listStatus(new Path("/"))).noneMatch(entry -> entry.getPath().getName().equals(records.getName()));
    assertRefused("Permission denied", () -> client("daemon").setTimes(record(token), 1, -1));
    superuser.setPermission(records, new FsPermission("777"));
    try {
      assertRefused("mode 700", () -> use(token, gateway));
    } finally {
      superuser.setPermission(records, new FsPermission("700"));
    }
  }

  @Test
  void aTokenAndItsEncryptedStreamOutliveTheirGatewaysUntilItIsCancelled() throws Exception {
    try (GatewayProcess first = new GatewayProcess(); GatewayProcess second = new GatewayProcess()) {
      first.start(flags("--hdfs-peer=" + second.data()));
      second.start(flags("--hdfs-peer=" + first.data()));
      assertRefused("No common protection", () -> userOf(client(token, protectedBy("integrity", first.rpc()))));
      Configuration conf = conf(first.rpc(), second.rpc());
      // Without AES, the stream uses RC4, which the gateway names in its encryption key.
      conf.unset("dfs.encrypt.data.transfer.cipher.suites");
      token = client(Realm.logIn("daemon"), conf).getDelegationToken("");
      FileSystem fs = client(token, conf);
      byte[] data = Main.bytes(300_000);
      try (FSDataOutputStream out = fs.create(file)) {
        out.write(data, 0, 100_000);
        out.hflush();
        for (GatewayProcess victim : new GatewayProcess[] {first, second}) {
          victim.kill();
          out.write(data, (int) out.getPos(), 100_000);
          out.hflush();
          victim.startAgain();
        }
      }
      assertThat(Arrays.mismatch(GatewayTest.read(fs, file), data)).isEqualTo(-1);

      assertThat(use(token, second)).isEqualTo("daemon");
      calls(client("daemon")).cancelDelegationToken(token);
      calls(client("daemon")).cancelDelegationToken(token);
      assertRefused("was cancelled", () -> use(token, first));
      assertRefused("was cancelled", () -> use(token, second));
    }
  }

  private String use(Token<?> shown, GatewayProcess at) throws Exception {
    return userOf(client(shown, conf(at.rpc())));
  }

  private static ClientProtocol calls(DistributedFileSystem fs) {
    return fs.getClient().getNamenode();
  }

  static Path record(Token<?> token) throws Exception {
    return new Path("/.hdfs-tokens", HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(token.getIdentifier())));
  }
}
