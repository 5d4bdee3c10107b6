import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The scenarios of Pipelines and Partitions, with Kerberos and a client that has only a delegation token. */
public final class ProtectedFailover extends KerberosTest {
  @ParameterizedTest
  @ValueSource(strings = {"authentication", "integrity", "privacy"})
  void streamsSurviveTheirGateways(String level) throws Exception {
    Pipelines pipelines = protect(new Pipelines(), level);
    pipelines.streamsSurviveWhileTwoGatewaysAreKilledAndStoppedInTurn();
    pipelines.aStreamWaitsForTheRestartOfItsOnlyGateway();
  }

  @Test
  void aGatewayThatIsCutOffAuthenticatesItsProbes() throws Exception {
    protect(new Partitions(), "privacy").callsAndStreamsLeaveAGatewayThatIsCutOffUntilItReturns();
  }

  private <T extends GatewayTest> T protect(T test, String level) {
    GatewayTest.b = superuser;
    test.dir = dir;
    test.file = file;
    GatewayTest.starter = (process, given) -> {
      List<String> all = new ArrayList<>(List.of(given));
      all.add("--hdfs-protection=" + level);
      process.start(flags(all.toArray(String[]::new)));
    };
    GatewayTest.connector = conf -> client(client(Realm.logIn("hdfs"), protectedBy(level, conf)).getDelegationToken(""), conf);
    return test;
  }
}
