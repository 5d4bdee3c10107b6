import static org.assertj.core.api.Assertions.assertThat;

import java.net.URI;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.hdfs.web.WebHdfsFileSystem;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.junit.jupiter.api.Test;

/** WebHDFS over TLS, with Hadoop's client and curl. */
public final class Spnego extends KerberosTest {
  @Test
  void hadoopsClientUsesTokensThatAlsoHoldForRpc() throws Exception {
    WebHdfsFileSystem fs = webClient(Realm.logIn("daemon"));
    byte[] data = Main.bytes(300_000);
    GatewayTest.write(fs, file, data);
    // The client must replace the token that it has fetched for itself.
    fs.cancelDelegationToken(fs.getRenewToken());
    assertThat(GatewayTest.read(fs, file)).isEqualTo(data);
    try (var stream = fs.open(file)) {
      for (int offset : List.of(200_000, 7)) {
        stream.seek(offset);
        assertThat((byte) stream.read()).isEqualTo(data[offset]);
      }
    }

    Token<?> token = fs.getDelegationToken("sys");
    assertThat(token.getKind()).hasToString("SWEBHDFS delegation");
    assertThat(webClient(Realm.logIn("rm/localhost")).renewDelegationToken(token)).isGreaterThan(System.currentTimeMillis());
    token.setKind(new Text("HDFS_DELEGATION_TOKEN"));
    assertThat(userOf(client(token, conf(gateway.rpc())))).isEqualTo("daemon");
    assertThat(userOf(webClient(UserGroupInformation.createProxyUser("bin", Realm.logIn("hive"))))).isEqualTo("bin");
  }

  @Test
  void aRedirectNeedsNoSecondTicketAndATicketCannotBeReplayed() throws Exception {
    String first = curl("--negotiate", "-u:", "-XPUT", url("CREATE&user.name=bin"));
    assertThat(curl("-Trules", header(first, "< location: "))).contains("201 Created");
    assertThat(superuser.getFileStatus(file).getOwner()).isEqualTo("hdfs");
    assertThat(curl("--negotiate", "-u:", "-L", url("OPEN"))).contains(Realm.RULES, "< www-authenticate: Negotiate o");
    assertThat(curl("-HAuthorization: " + header(first, "> Authorization: "), url("OPEN")))
        .contains("401 Unauthorized", "replay");
  }

  @Test
  void aRedirectIsValidOnlyForItsOwnRequest() throws Exception {
    GatewayTest.write(superuser, file, "0123456789".getBytes());
    GatewayTest.write(superuser, file.suffix("-other"), "other".getBytes());
    Token<?> token = superuser.getDelegationToken("");
    String afterTicket = header(curl("--negotiate", "-u:", url("OPEN")), "< location: ");
    String afterToken = header(curl(url("OPEN&delegation=" + token.encodeToUrlString())), "< location: ");
    for (String location : List.of(afterTicket, afterToken)) {
      assertThat(curl(location)).contains("200 OK", "0123456789");
      assertThat(curl(location + "&offset=4")).contains("200 OK", "content-length: 6");
      String refusal = "made for another path";
      assertThat(curl(location.replace("?", "-other?"))).contains(refusal);
      assertThat(curl("-XDELETE", location.replace("op=OPEN", "op=DELETE"))).contains(refusal);
      assertThat(curl("-XPUT", location.replace("op=OPEN", "op=SETPERMISSION&permission=777"))).contains(refusal);

      Token<?> extracted = new Token<>();
      extracted.decodeFromUrlString(location.substring(location.lastIndexOf('=') + 1));
      extracted.setKind(token.getKind());
      assertThat(curl("-XDELETE", url("DELETE&delegation=" + extracted.encodeToUrlString()))).contains("password is wrong");
    }
    String create = header(curl("--negotiate", "-u:", "-XPUT", url("CREATE").replace("?", "-new?")), "< location: ");
    assertThat(curl("-Trules", create + "&overwrite=true")).contains("made for another path");
    assertThat(curl("--negotiate", "-u:", "-XPUT", url("CANCELDELEGATIONTOKEN&token=" + token.encodeToUrlString())))
        .contains("200 OK");
    assertThat(curl(afterToken)).contains("was cancelled");
  }

  @Test
  void noRequestIsServedWithoutValidCredentials() throws Exception {
    for (String header : List.of("Accept: */*", "Authorization: Negotiate YWJj", "Authorization: Basic aGRmczo=")) {
      assertThat(curl("-XPUT", "-H" + header, url("CREATE&data=true&user.name=hdfs")))
          .contains("401 Unauthorized", "< www-authenticate: Negotiate");
    }
    Token<?> token = client("daemon").getDelegationToken("");
    String genuine = "&delegation=" + token.encodeToUrlString();
    assertThat(curl("-XPUT", url("MKDIRS&doas=bin" + genuine))).contains("needs a Kerberos ticket");
    assertThat(curl(url("GETDELEGATIONTOKEN" + genuine))).contains("only with Kerberos");
    token.getPassword()[0] ^= 1;
    assertThat(curl("-XPUT", url("MKDIRS&delegation=" + token.encodeToUrlString()))).contains("password is wrong");
    assertThat(curl("-XPUT", url("MKDIRS&delegation=x"))).contains("403 Forbidden", "malformed");
    superuser.setTimes(DelegationTokens.record(token), System.currentTimeMillis() - 1, -1);
    assertThat(curl("-XPUT", url("MKDIRS" + genuine))).contains("has expired");
    assertThat(superuser.exists(file)).isFalse();
  }

  private static WebHdfsFileSystem webClient(UserGroupInformation user) throws Exception {
    Configuration conf = conf(gateway.rpc());
    conf.set("ssl.client.truststore.location", Realm.file("trusted.jks"));
    conf.set("ssl.client.truststore.password", "public");
    return (WebHdfsFileSystem) as(user, () -> FileSystem.newInstance(URI.create("swebhdfs://" + web), conf));
  }

  private String url(String query) {
    return "https://" + web + "/webhdfs/v1" + file + "?op=" + query;
  }

  /** Returns the headers and the body. With --negotiate, curl logs in as the keytab's first principal, hdfs. */
  private static String curl(String... args) throws Exception {
    ProcessBuilder builder = new ProcessBuilder("curl", "-q", "-4sv", "-m60", "--noproxy", "*", "--cacert", "web.pem");
    builder.command().addAll(List.of(args));
    builder.environment().put("KRB5_CLIENT_KTNAME", "clients.keytab");
    return new String(builder.redirectErrorStream(true).start().getInputStream().readAllBytes());
  }

  private static String header(String output, String start) {
    assertThat(output).contains(start);
    return output.substring(output.indexOf(start) + start.length()).lines().findFirst().orElseThrow();
  }
}
