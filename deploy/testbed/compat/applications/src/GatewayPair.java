import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.hadoop.conf.Configuration;

/** Two gateways as an HA name service, which fail in turn while writers run. */
final class GatewayPair implements AutoCloseable {
  private final List<GatewayProcess> gateways = List.of(new GatewayProcess(), new GatewayProcess());

  interface Writer {
    /** Returns when the application has acknowledged the record. */
    void write(String record) throws Exception;
  }

  GatewayPair(Configuration conf) throws Exception {
    for (GatewayProcess gateway : gateways) {
      gateway.start("--hdfs-peer=" + gateways.get(0).data() + "," + gateways.get(1).data());
    }
    GatewayProcess.nameService(conf, gateways.get(0).rpc(), gateways.get(1).rpc());
  }

  /**
   * Returns the sorted records that the writers wrote. In each round one gateway is down until they have written another
   * {@code step} records. Every third round stops it with SIGTERM, and the others with SIGKILL.
   */
  List<String> failInTurn(int rounds, int step, List<Writer> writers) throws Exception {
    Set<String> written = ConcurrentHashMap.newKeySet();
    AtomicInteger next = new AtomicInteger();
    AtomicBoolean isOver = new AtomicBoolean();
    List<FutureTask<Void>> tasks = new ArrayList<>();
    for (Writer writer : writers) {
      FutureTask<Void> task = new FutureTask<>(() -> {
        while (!isOver.get()) {
          String record = "record-" + next.getAndIncrement();
          writer.write(record);
          written.add(record);
        }
        return null;
      });
      tasks.add(task);
      new Thread(task).start();
    }
    for (int round = 0; round < rounds; round++) {
      GatewayProcess victim = gateways.get(round % 2);
      awaitRecords(written, step, tasks);
      if (round % 3 == 2) {
        victim.stop();
      } else {
        victim.kill();
      }
      awaitRecords(written, step, tasks);
      victim.startAgain();
    }
    isOver.set(true);
    for (FutureTask<Void> task : tasks) {
      task.get(Suite.DEADLINE_SECONDS, TimeUnit.SECONDS);
    }
    System.out.printf("%d records were written during %d failures%n", written.size(), rounds);
    return written.stream().sorted().toList();
  }

  private static void awaitRecords(Set<String> written, int more, List<FutureTask<Void>> tasks) throws Exception {
    int wanted = written.size() + more;
    Suite.waitUntil("the writers make progress", () -> {
      for (FutureTask<Void> task : tasks) {
        if (task.isDone()) {
          // Throws the writer's exception.
          task.get();
        }
      }
      return written.size() >= wanted;
    });
  }

  @Override
  public void close() throws Exception {
    for (GatewayProcess gateway : gateways) {
      gateway.close();
    }
  }
}
