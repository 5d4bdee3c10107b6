import static org.assertj.core.api.Assertions.assertThat;

import java.io.File;
import java.io.IOException;
import java.net.ConnectException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.security.SecureRandom;
import java.security.cert.CertificateFactory;
import java.util.List;
import java.util.stream.Stream;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.ssl.KeyStoreTestUtil;

/** MIT's KDC on loopback, and the files that a gateway needs for it. The KDC ends with the JVM. */
final class Realm {
  static final String NAME = "DFS.TEST";
  static final String RULES = """
      RULE:[2:$1@$0](rm@DFS.TEST)s/.*/sys/
      RULE:[1:$1@$0](unmapped@.*)
      DEFAULT
      """;
  /** Debian has the users daemon, bin and sys, each with a group of its name. */
  private static final List<String> CLIENTS =
      List.of("hdfs", "daemon", "bin", "rm/localhost", "hive", "oozie", "livy", "unmapped", "no-account", "1");
  private static final List<String> SERVICES = List.of("nn/localhost", "HTTP/localhost");
  private static Process kdc;

  static void start() throws Exception {
    if (kdc != null) {
      return;
    }
    try (Socket port = GatewayProcess.reservePort()) {
      configure("127.0.0.1:" + port.getLocalPort());
      assertThat(program("kdb5_util", "create", "-s", "-P", "test").start().waitFor()).isZero();
      Files.writeString(Path.of("principals"), add(CLIENTS, "clients.keytab") + add(SERVICES, "gateway.keytab"));
      assertThat(program("kadmin.local").redirectInput(new File("principals")).start().waitFor()).isZero();
      kdc = program("krb5kdc", "-n").start();
      GatewayTest.await("the KDC listens", () -> {
        assertThat(kdc.isAlive()).as("the KDC runs; see kdc.log").isTrue();
        try (Socket connected = new Socket("127.0.0.1", port.getLocalPort())) {
          return true;
        } catch (ConnectException refused) {
          return false;
        }
      });
    }
    System.setProperty("java.security.krb5.conf", file("krb5.conf"));
    Files.writeString(Path.of("rules"), RULES);
    writeSecret("secret", 32);
    String request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
        + " -addext subjectAltName=DNS:localhost -keyout web.key -out web.pem";
    assertThat(new ProcessBuilder(request.split(" ")).inheritIO().start().waitFor()).isZero();
    try (var pem = Files.newInputStream(Path.of("web.pem"))) {
      var certificate = CertificateFactory.getInstance("X.509").generateCertificate(pem);
      KeyStoreTestUtil.createTrustStore(file("trusted.jks"), "public", "gateway", certificate);
    }
  }

  /** A new login, which shares no connection with an earlier one. */
  static UserGroupInformation logIn(String name) throws IOException {
    return UserGroupInformation.loginUserFromKeytabAndReturnUGI(name + "@" + NAME, file("clients.keytab"));
  }

  static String file(String name) {
    return new File(name).getAbsolutePath();
  }

  static void writeSecret(String name, int length) throws IOException {
    byte[] secret = new byte[length];
    new SecureRandom().nextBytes(secret);
    Files.setPosixFilePermissions(Files.write(Path.of(name), secret), PosixFilePermissions.fromString("rw-------"));
  }

  private static void configure(String address) throws IOException {
    Files.writeString(Path.of("krb5.conf"), """
        [libdefaults]
        default_realm = %1$s
        dns_lookup_kdc = false
        dns_lookup_realm = false
        dns_canonicalize_hostname = false
        qualify_shortname = ""
        udp_preference_limit = 1
        default_rcache_name = file2:%3$s/replays
        default_ccache_name = MEMORY:
        [realms]
        %1$s = {
          kdc = %2$s
          kdc_listen = ""
          kdc_tcp_listen = %2$s
          database_name = %3$s/database
          key_stash_file = %3$s/stash
        }
        [dbmodules]
        db_module_dir = %4$s/krb5/plugins/kdb
        [logging]
        default = STDERR
        """.formatted(NAME, address, file(""), libraries()));
  }

  private static String add(List<String> principals, String keytab) {
    StringBuilder commands = new StringBuilder();
    principals.forEach(name -> commands.append("addprinc -randkey %1$s\nktadd -k %2$s %1$s\n".formatted(name, keytab)));
    return commands.toString();
  }

  private static ProcessBuilder program(String... command) throws IOException {
    command[0] = System.getenv("KDC_ROOT") + "/usr/sbin/" + command[0];
    ProcessBuilder builder = new ProcessBuilder("setpriv", "--pdeathsig=KILL").redirectErrorStream(true);
    builder.command().addAll(List.of(command));
    builder.environment().put("LD_LIBRARY_PATH", libraries());
    builder.environment().put("KRB5_KDC_PROFILE", "/dev/null");
    return builder.redirectOutput(ProcessBuilder.Redirect.appendTo(new File("kdc.log")));
  }

  private static String libraries() throws IOException {
    try (Stream<Path> dirs = Files.list(Path.of(System.getenv("KDC_ROOT"), "usr/lib"))) {
      return dirs.map(Path::toString).filter(dir -> dir.endsWith("-linux-gnu")).findFirst().orElseThrow();
    }
  }
}
