import static org.assertj.core.api.Assertions.assertThat;

import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.net.NetworkInterface;
import java.net.Socket;
import java.net.URI;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DFSTestUtil;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.Mapper;
import org.apache.hadoop.mapreduce.lib.input.FileInputFormat;
import org.apache.hadoop.mapreduce.lib.output.FileOutputFormat;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.service.Service;
import org.junit.jupiter.api.Test;

/** A MapReduce job on a Kerberized YARN. It has no reducer, because a secure shuffle needs Hadoop's native library. */
public final class YarnJob extends KerberosTest {
  public static final class Task extends Mapper<Object, Text, Text, String> {
    @Override
    protected void map(Object offset, Text line, Context context) throws IOException, InterruptedException {
      context.write(line, "ticket=" + UserGroupInformation.getCurrentUser().hasKerberosCredentials());
    }
  }

  @Test
  void aJobRunsWithATokenWhoseGatewayIsDeadAndYarnRenewsAndCancelsIt() throws Exception {
    // The application master and the shuffle service listen on all interfaces.
    assertThat(NetworkInterface.networkInterfaces().map(NetworkInterface::getName)).containsExactly("lo");
    try (GatewayProcess first = new GatewayProcess(); GatewayProcess second = new GatewayProcess();
        Socket http = GatewayProcess.reservePort()) {
      first.start(flags("--hdfs-peer=" + second.data()));
      second.start(flags("--hdfs-peer=" + first.data(), "--http=" + http.getLocalPort()));
      // The mini cluster does not log in by itself.
      UserGroupInformation.loginUserFromKeytab("rm/localhost@" + Realm.NAME, Realm.file("clients.keytab"));
      // By name, so that the other tests compile without YARN's servers.
      Class<?> cluster = Class.forName("org.apache.hadoop.yarn.server.MiniYARNCluster");
      try (Service yarn = (Service) cluster.getConstructor(String.class, int.class, int.class, int.class)
          .newInstance("yarn", 1, 1, 1)) {
        makeDefault(conf(first.rpc(), second.rpc()));
        yarn.init(withYarn(conf(first.rpc(), second.rpc())));
        yarn.start();
        as(Realm.logIn("daemon"), () -> runJob(yarn.getConfig(), first));
      }
      try (var metrics = URI.create("http://127.0.0.1:" + http.getLocalPort() + "/metrics").toURL().openStream()) {
        assertThat(new String(metrics.readAllBytes()))
            .contains("dfs_hdfs_authentications_total{port=\"rpc\",result=\"token\"}", "renewDelegationToken");
      }
    }
  }

  private Void runJob(Configuration conf, GatewayProcess issuer) throws Exception {
    FileSystem fs = FileSystem.get(conf);
    DFSTestUtil.writeFile(fs, file, "one\ntwo\n");
    Job job = Job.getInstance(conf);
    job.setMapperClass(Task.class);
    job.setNumReduceTasks(0);
    FileInputFormat.addInputPath(job, file);
    FileOutputFormat.setOutputPath(job, new Path(dir, "output"));
    Token<?> token = fs.addDelegationTokens(conf.get("yarn.resourcemanager.principal"), job.getCredentials())[0];
    issuer.kill();
    job.submit();
    // The history server, which a client asks about a finished job, does not run.
    Path done = new Path(dir, "output/_SUCCESS");
    for (int seconds = 0; superuser.exists(DelegationTokens.record(token)); seconds++) {
      assertThat(seconds).as("waiting until YARN cancels the token").isLessThan(600);
      Thread.sleep(1000);
    }
    assertThat(fs.getFileStatus(done).getOwner()).isEqualTo("daemon");
    assertThat(DFSTestUtil.readFile(fs, new Path(dir, "output/part-m-00000")).lines())
        .containsExactly("one\tticket=false", "two\tticket=false");
    return null;
  }

  /** The localizer, which downloads a job's files, reads its configuration from the class path. */
  private static void makeDefault(Configuration conf) throws Exception {
    File classes = new File(YarnJob.class.getProtectionDomain().getCodeSource().getLocation().toURI());
    try (FileOutputStream out = new FileOutputStream(new File(classes, "yarn-job.xml"))) {
      conf.writeXml(out);
    }
    Configuration.addDefaultResource("yarn-job.xml");
  }

  private Configuration withYarn(Configuration conf) {
    for (String server : List.of("yarn.resourcemanager", "yarn.nodemanager")) {
      conf.set(server + ".principal", "rm/localhost@" + Realm.NAME);
      conf.set(server + ".keytab", Realm.file("clients.keytab"));
      conf.set(server + ".hostname", "localhost");
      conf.set(server + ".webapp.spnego-principal", "HTTP/localhost@" + Realm.NAME);
      conf.set(server + ".webapp.spnego-keytab-file", Realm.file("gateway.keytab"));
    }
    String options = "-Xmx300m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC --add-opens=java.base/java.lang=ALL-UNNAMED"
        + " -Djava.security.krb5.conf=" + Realm.file("krb5.conf");
    conf.set("yarn.app.mapreduce.am.command-opts", options);
    conf.set("mapreduce.map.java.opts", options);
    conf.set("yarn.nodemanager.admin-env", "JAVA_HOME=" + System.getProperty("java.home"));
    conf.set("mapreduce.framework.name", "yarn");
    conf.set("yarn.node-attribute.fs-store.root-dir", "file://" + Realm.file("attributes"));
    conf.set("hadoop.http.authentication.signature.secret.file", Realm.file("yarn-secret"));
    conf.set("mapreduce.jobhistory.address", "");
    conf.set("yarn.app.mapreduce.am.staging-dir", dir + "/staging");
    conf.set("yarn.nodemanager.aux-services", "mapreduce_shuffle");
    conf.set("yarn.nodemanager.aux-services.mapreduce_shuffle.class", "org.apache.hadoop.mapred.ShuffleHandler");
    conf.setInt("mapreduce.shuffle.port", 0);
    // Keeps the logs of the containers.
    conf.setInt("yarn.nodemanager.delete.debug-delay-sec", 3600);
    conf.setInt("mapreduce.client.submit.file.replication", 3);
    conf.setInt("mapreduce.am.max-attempts", 1);
    conf.setInt("mapreduce.map.maxattempts", 1);
    conf.setBoolean("yarn.nodemanager.disk-health-checker.enable", false);
    conf.set("yarn.scheduler.capacity.root.queues", "default");
    conf.setInt("yarn.scheduler.capacity.root.default.capacity", 100);
    return conf;
  }
}
