import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.net.Socket;
import java.net.URI;
import java.security.PrivilegedExceptionAction;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;

/** Gives each class a gateway with Kerberos that allows every protection, and each test a directory for all users. */
abstract class KerberosTest {
  static GatewayProcess gateway;
  /** In front of the gateway's data port. */
  static Recorder dataWire;
  static String web;
  static DistributedFileSystem superuser;
  Path dir;
  Path file;

  @BeforeAll
  static void startGateway() throws Exception {
    Realm.start();
    gateway = new GatewayProcess();
    UserGroupInformation.setConfiguration(conf(gateway.rpc()));
    dataWire = new Recorder(gateway.data());
    try (Socket port = GatewayProcess.reservePort()) {
      web = "localhost:" + port.getLocalPort();
      gateway.start(flags("--hdfs-protection=authentication,integrity,privacy", "--hdfs-advertise=" + dataWire.address(),
          "--webhdfs=" + port.getLocalPort(), "--webhdfs-cert=web.pem", "--webhdfs-key=web.key",
          "--hdfs-proxy-user=hive,oozie,livy,daemon", "--hdfs-proxy-group=oozie=bin",
          "--hdfs-proxy-host=oozie=127.0.0.1,livy=127.0.0.2"));
      superuser = client("hdfs");
      // The gateway answers only when it has bound all ports.
      superuser.getStatus();
    }
  }

  @AfterAll
  static void stopGateway() throws Exception {
    gateway.stop();
    gateway.close();
    dataWire.close();
  }

  @BeforeEach
  void makeDirectory() throws IOException {
    dir = new Path("/kerberos/" + UUID.randomUUID());
    file = new Path(dir, "file");
    superuser.mkdirs(dir);
    superuser.setPermission(dir, new FsPermission("777"));
  }

  /** Adds those of the realm's flags that are not given. */
  static String[] flags(String... given) {
    List<String> flags = new ArrayList<>(List.of(given));
    for (String flag : List.of("--hdfs-keytab=gateway.keytab", "--hdfs-principal=nn/localhost@" + Realm.NAME,
        "--hdfs-secret=secret", "--hdfs-auth-to-local=rules")) {
      if (flags.stream().noneMatch(other -> other.startsWith(flag.split("=")[0]))) {
        flags.add(flag);
      }
    }
    return flags.toArray(String[]::new);
  }

  /** For a gateway with the default protection. Several addresses become an HA name service. */
  static Configuration conf(String... addresses) {
    Configuration conf = Main.configuration(URI.create("hdfs://" + addresses[0]));
    return withKerberos(addresses.length > 1 ? GatewayProcess.nameService(conf, addresses) : conf);
  }

  private static Configuration withKerberos(Configuration conf) {
    conf.set("hadoop.security.authentication", "kerberos");
    conf.set("hadoop.rpc.protection", "privacy");
    conf.set("dfs.namenode.kerberos.principal", "nn/localhost@" + Realm.NAME);
    conf.set("dfs.encrypt.data.transfer.cipher.suites", "AES/CTR/NoPadding");
    conf.set("hadoop.security.auth_to_local", Realm.RULES);
    // Lets the client log in with a principal that the gateway refuses.
    conf.set("hadoop.security.auth_to_local.mechanism", "MIT");
    conf.setInt("ipc.client.connect.max.retries.on.sasl", 0);
    return conf;
  }

  static Configuration protectedBy(String level, String address) {
    return protectedBy(level, conf(address));
  }

  static Configuration protectedBy(String level, Configuration conf) {
    withKerberos(conf).set("hadoop.rpc.protection", level);
    conf.set("dfs.data.transfer.protection", level);
    // Clients would otherwise share their data connections.
    conf.set("dfs.client.context", UUID.randomUUID().toString());
    return conf;
  }

  static DistributedFileSystem client(String principal) throws IOException {
    return client(Realm.logIn(principal), protectedBy("privacy", gateway.rpc()));
  }

  static DistributedFileSystem client(UserGroupInformation user, Configuration conf) throws IOException {
    return (DistributedFileSystem) as(user, () -> FileSystem.newInstance(conf));
  }

  /** A client that has the token, and no ticket. */
  static DistributedFileSystem client(Token<?> token, Configuration conf) throws IOException {
    String authority = FileSystem.getDefaultUri(conf).getAuthority();
    Token<?> addressed = token.copyToken();
    addressed.setService(new Text(authority.contains(":") ? authority : "ha-hdfs:" + authority));
    UserGroupInformation holder = UserGroupInformation.createRemoteUser("task");
    holder.addToken(addressed);
    return client(holder, conf);
  }

  static <T> T as(UserGroupInformation user, PrivilegedExceptionAction<T> action) throws IOException {
    try {
      return user.doAs(action);
    } catch (InterruptedException interrupted) {
      throw new IOException(interrupted);
    }
  }

  static void assertRefused(String cause, ThrowingCallable call) {
    assertThatThrownBy(call).isInstanceOf(IOException.class).hasStackTraceContaining(cause);
  }

  /** The user as whom a client creates files. */
  String userOf(FileSystem fs) throws IOException {
    fs.create(file).close();
    String owner = superuser.getFileStatus(file).getOwner();
    superuser.delete(file, false);
    return owner;
  }
}
