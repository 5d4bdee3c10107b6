import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.assertj.core.api.Assertions.assertThat;

import java.util.Arrays;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.LocatedBlock;
import org.apache.hadoop.net.NetUtils;
import org.apache.hadoop.security.UserGroupInformation;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Authentication and protection on the RPC and data ports. */
public final class Handshakes extends KerberosTest {
  @ParameterizedTest
  @CsvSource({"ticket,authentication,''", "ticket,integrity,''", "ticket,privacy,AES/CTR/NoPadding",
      "token,authentication,''", "token,integrity,''", "token,privacy,''"})
  void everyLevelCarriesFilesAndOnlyPrivacyHidesThem(String proof, String level, String cipher) throws Exception {
    try (Recorder wire = new Recorder(gateway.rpc())) {
      Configuration conf = protectedBy(level, wire.address());
      conf.set("dfs.encrypt.data.transfer.cipher.suites", cipher);
      // A packet and an attribute that exceed SASL's buffer.
      conf.setInt("dfs.client-write-packet-size", 200_000);
      byte[] attribute = Main.bytes(65_536);
      FileSystem fs = daemon(proof, conf);
      byte[] data = dir.getName().repeat(9000).getBytes();
      GatewayTest.write(fs, file, data);
      assertThat(Arrays.mismatch(GatewayTest.read(fs, file), data)).isEqualTo(-1);
      fs.setXAttr(file, "user.large", attribute);
      assertThat(fs.getXAttr(file, "user.large")).isEqualTo(attribute);
      assertThat(fs.getFileChecksum(file)).isEqualTo(superuser.getFileChecksum(file));
      assertThat(fs.getFileStatus(file).getOwner()).isEqualTo("daemon");
      assertThat(List.of(wire.saw(dir.getName()), dataWire.saw(dir.getName()))).containsOnly(!level.equals("privacy"));
    }
  }

  @ParameterizedTest
  @CsvSource({"ticket,Request is a replay", "token,another challenge"})
  void aReplayedConnectionIsRefused(String proof, String cause) throws Exception {
    try (Recorder wire = new Recorder(gateway.rpc())) {
      daemon(proof, protectedBy("authentication", wire.address())).mkdirs(file);
      assertThat(superuser.delete(file, false)).isTrue();
      assertThat(Recorder.exchange(gateway.rpc(), wire.sent.toByteArray())).contains(cause);
      assertThat(superuser.exists(file)).isFalse();
    }
  }

  @ParameterizedTest
  @CsvSource({"ticket,true", "ticket,false", "token,true", "token,false"})
  void aRepeatedOrChangedCallEndsItsConnection(String proof, boolean repeats) throws Exception {
    try (Recorder wire = new Recorder(gateway.rpc())) {
      Configuration conf = protectedBy("integrity", wire.address());
      conf.setInt("ipc.client.connection.maxidletime", 60_000);
      FileSystem fs = daemon(proof, conf);
      fs.getStatus();
      wire.sent.reset();
      fs.mkdirs(file);
      assertThat(superuser.delete(file, false)).isTrue();
      byte[] earlier = wire.sent.toByteArray();
      wire.change = bytes -> repeats ? earlier : new String(bytes, ISO_8859_1).replace("/file", "/fill").getBytes(ISO_8859_1);
      assertRefused("EOFException", () -> fs.mkdirs(file));
      assertThat(superuser.listStatus(dir)).isEmpty();
    }
  }

  @Test
  void theRpcPortServesNoCallerWithoutCredentials() throws Exception {
    FileSystem claimed = client(UserGroupInformation.createRemoteUser("hdfs"), conf(gateway.rpc()));
    assertRefused("cannot authenticate via:[TOKEN, KERBEROS]", () -> claimed.mkdirs(file));
    String context = "\0\0\0\14\2\30\5\10\22\6\12\4hdfs";
    assertThat(send(gateway.rpc(), "hrpc\11\0\0" + context)).contains("SIMPLE authentication is not enabled");
    assertThat(send(gateway.rpc(), "hrpc\11\0\337" + context)).contains("expected the SASL message Negotiate");
    assertThat(send(gateway.rpc(), "hrpc\11\0\337\177\0\0\0")).contains("exceeds the limit");
  }

  @Test
  void theDataPortServesNoCallerWithoutAFreshHandshakeAndAGenuineToken() throws Exception {
    GatewayTest.write(superuser, file, "content".getBytes());
    dataWire.sent.reset();
    DistributedFileSystem fs = daemon("ticket", protectedBy("authentication", gateway.rpc()));
    GatewayTest.read(fs, file);
    assertThat(Recorder.exchange(gateway.data(), dataWire.sent.toByteArray()))
        .contains("another challenge").doesNotContain("content");
    for (char operation : new char[] {80, 81, 85, 86}) {
      assertThat(send(gateway.data(), "\0\34" + operation + "\0")).contains("set dfs.data.transfer.protection");
    }
    assertThat(send(gateway.data(), "\0\34\310" + "\0".repeat(32))).contains("same --hdfs-secret");

    LocatedBlock block = fs.getClient().getLocatedBlocks(file.toString(), 0).get(0);
    block.getBlockToken().getPassword()[0] ^= 1;
    assertRefused("InvalidBlockTokenException", () -> fs.getClient().newConnectedPeer(
        NetUtils.createSocketAddr(gateway.data()), block.getBlockToken(), block.getLocations()[0]));
  }

  @Test
  void aReaderReplacesTheEmptyTokenOfAListing() throws Exception {
    GatewayTest.write(superuser, file, new byte[] {7});
    FileSystem fs = client("daemon");
    try (var in = fs.openFile(file).withFileStatus(fs.listFiles(dir, false).next()).build().get()) {
      assertThat(in.read()).isEqualTo(7);
    }
  }

  @Test
  void principalsBecomeUsersByTheRules() throws Exception {
    assertThat(userOf(client("rm/localhost"))).isEqualTo("sys");
    assertRefused("no rule maps unmapped@DFS.TEST", () -> userOf(client("unmapped")));
    assertRefused("has no user no-account", () -> userOf(client("no-account")));
    assertRefused("not a number", () -> userOf(client("1")));
    FileSystem.create(client("daemon"), file, new FsPermission("600")).close();
    assertRefused("Permission denied: user=bin", () -> client("bin").open(file));
  }

  @Test
  void aProxyUserActsOnlyWithinItsLimits() throws Exception {
    assertThat(userOf(proxied("hive", "daemon"))).isEqualTo("daemon");
    assertThat(userOf(proxied("oozie", "bin@" + Realm.NAME))).isEqualTo("bin");
    assertThat(userOf(client(proxied("hive", "bin").getDelegationToken(""), conf(gateway.rpc())))).isEqualTo("bin");
    assertRefused("--hdfs-proxy-user", () -> userOf(proxied("bin", "daemon")));
    assertRefused("--hdfs-proxy-group", () -> userOf(proxied("oozie", "daemon")));
    assertRefused("--hdfs-proxy-host", () -> userOf(proxied("livy", "daemon")));
    assertRefused("the superuser must authenticate itself", () -> userOf(proxied("hive", "hdfs")));
  }

  @Test
  void onlyAGatewayWithKerberosLoadsItsLibrary() throws Exception {
    try (GatewayProcess plain = new GatewayProcess()) {
      plain.start();
      assertThat(plain.mappedFiles()).doesNotContain("krb5");
      assertThat(gateway.mappedFiles()).contains("libgssapi_krb5");
    }
  }

  @Test
  void aGatewayDoesNotStartWithIncompleteOrUnusableSettings() throws Exception {
    Realm.writeSecret("short", 31);
    assertThat(refusal("--hdfs-protection=privacy")).contains("--hdfs-keytab");
    assertThat(refusal("--hdfs-keytab=gateway.keytab")).contains("--hdfs-secret");
    assertThat(refusal(flags("--hdfs-keytab=clients.keytab"))).contains("no usable key for nn/localhost");
    assertThat(refusal(flags("--hdfs-keytab=clients.keytab", "--hdfs-principal=rm/localhost@DFS.TEST", "--webhdfs=" + gateway.data())))
        .contains("no usable key for HTTP");
    assertThat(refusal(flags("--hdfs-principal=nn"))).contains("SERVICE/HOST@REALM");
    assertThat(refusal(flags("--hdfs-secret=short"))).contains("32 to 4096");
    assertThat(refusal(flags("--hdfs-secret=/dev/zero"))).contains("every user has access");
    assertThat(refusal(flags("--hdfs-auth-to-local=krb5.conf"))).contains("line 1: expected DEFAULT");
    assertThat(refusal(flags("--hdfs-proxy-group=hive=bin"))).contains("not in --hdfs-proxy-user");
    assertThat(refusal(flags("--webhdfs=" + web.replace("localhost", "0.0.0.0")))).contains("--webhdfs-cert");
  }

  /** The RPC port is taken, so the gateway also ends if it accepts the flags. */
  private static String refusal(String... flags) throws Exception {
    ProcessBuilder builder = new ProcessBuilder(System.getenv("DFS_PROGRAM"), "gateway", "--hdfs=" + gateway.rpc());
    builder.command().addAll(List.of(flags));
    return new String(builder.start().getErrorStream().readAllBytes()).replaceAll("\\s+", " ");
  }

  private static String send(String address, String bytes) throws Exception {
    return Recorder.exchange(address, bytes.getBytes(ISO_8859_1));
  }

  private static DistributedFileSystem daemon(String proof, Configuration conf) throws Exception {
    return proof.equals("ticket") ? client(Realm.logIn("daemon"), conf) : client(client("daemon").getDelegationToken(""), conf);
  }

  private static FileSystem proxied(String proxy, String user) throws Exception {
    return client(UserGroupInformation.createProxyUser(user, Realm.logIn(proxy)), conf(gateway.rpc()));
  }
}
