import java.io.IOException;
import java.net.URI;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.contract.AbstractContractAppendTest;
import org.apache.hadoop.fs.contract.AbstractContractBulkDeleteTest;
import org.apache.hadoop.fs.contract.AbstractContractConcatTest;
import org.apache.hadoop.fs.contract.AbstractContractContentSummaryTest;
import org.apache.hadoop.fs.contract.AbstractContractCreateTest;
import org.apache.hadoop.fs.contract.AbstractContractDeleteTest;
import org.apache.hadoop.fs.contract.AbstractContractGetFileStatusTest;
import org.apache.hadoop.fs.contract.AbstractContractLeaseRecoveryTest;
import org.apache.hadoop.fs.contract.AbstractContractMkdirTest;
import org.apache.hadoop.fs.contract.AbstractContractMultipartUploaderTest;
import org.apache.hadoop.fs.contract.AbstractContractOpenTest;
import org.apache.hadoop.fs.contract.AbstractContractPathHandleTest;
import org.apache.hadoop.fs.contract.AbstractContractRenameTest;
import org.apache.hadoop.fs.contract.AbstractContractRootDirectoryTest;
import org.apache.hadoop.fs.contract.AbstractContractSafeModeTest;
import org.apache.hadoop.fs.contract.AbstractContractSeekTest;
import org.apache.hadoop.fs.contract.AbstractContractSetTimesTest;
import org.apache.hadoop.fs.contract.AbstractContractUnbufferTest;
import org.apache.hadoop.fs.contract.AbstractContractVectoredReadTest;
import org.apache.hadoop.fs.contract.AbstractFSContract;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.MethodSource;

/** Hadoop's FileSystem contract tests. With {@code COMPAT_REAL_HDFS} set they run against real HDFS, for comparison. */
public final class Contracts {
  /** What each client promises, as keys below {@code fs.contract.}. The tests take an absent key as false. */
  private static final String COMMON = "test.root-tests-enabled is-case-sensitive supports-seek rejects-seek-past-eof"
      + " supports-strict-exceptions supports-getfilestatus supports-unbuffer ";
  private static final String HDFS = COMMON + "supports-append supports-concat supports-settimes supports-atomic-rename"
      + " supports-atomic-directory-delete supports-block-locality supports-unix-permissions"
      + " rename-returns-false-if-dest-exists rename-returns-false-if-source-missing ";
  private static final Map<String, String> PROMISES = Map.of(
      "hdfs", HDFS + "supports-hflush supports-hsync supports-file-reference supports-content-check",
      "webhdfs", HDFS + "create-visibility-delayed",
      "s3a", COMMON + "is-blobstore create-visibility-delayed create-overwrites-directory rename-creates-dest-dirs"
          + " create-file-under-file-allowed rename-remove-dest-if-empty-dir supports-seek-on-closed-file"
          + " supports-available-on-closed-file vector-io-early-eof-check");

  private static boolean isS3() {
    return Main.scheme.equals("s3a");
  }

  private static final class Contract extends AbstractFSContract {
    private static FileSystem fs;

    Contract(Configuration conf) {
      super(conf);
      for (String key : PROMISES.get(Main.scheme).split(" ")) {
        conf.setBoolean("fs.contract." + key, true);
      }
    }

    @Override
    public FileSystem getTestFileSystem() throws IOException {
      if (fs == null) {
        fs = FileSystem.get(isS3() ? bucket() : Main.configuration(cluster()));
      }
      return fs;
    }

    private static URI cluster() throws IOException {
      if (System.getenv("COMPAT_REAL_HDFS") == null) {
        return Main.gateway(Main.scheme, "A");
      }
      MiniDFSCluster real = Main.realHdfs();
      int port = Main.scheme.equals("hdfs") ? real.getNameNodePort() : real.getNameNode().getHttpAddress().getPort();
      return URI.create(Main.scheme + "://127.0.0.1:" + port);
    }

    /** With one provider of credentials and a fixed region, the SDK contacts nothing but the gateway. */
    private static Configuration bucket() {
      Configuration conf = Main.configuration(URI.create("s3a://contract"));
      conf.set("fs.s3a.endpoint", "http://" + System.getenv("S3_ADDRESS"));
      conf.set("fs.s3a.endpoint.region", "us-east-1");
      conf.setBoolean("fs.s3a.path.style.access", true);
      conf.set("fs.s3a.aws.credentials.provider", "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider");
      conf.set("fs.s3a.access.key", System.getenv("S3_ACCESS_KEY"));
      conf.set("fs.s3a.secret.key", System.getenv("S3_SECRET_KEY"));
      conf.setInt("fs.s3a.retry.limit", 1);
      return conf;
    }

    @Override
    public String getScheme() {
      return Main.scheme;
    }

    @Override
    public Path getTestPath() {
      return new Path("/test");
    }
  }

  public static class Append extends AbstractContractAppendTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class BulkDelete extends AbstractContractBulkDeleteTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
    @Override protected int getExpectedPageSize() { return isS3() ? 250 : 1; }
  }

  public static class Concat extends AbstractContractConcatTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class ContentSummary extends AbstractContractContentSummaryTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class Create extends AbstractContractCreateTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class Delete extends AbstractContractDeleteTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class GetFileStatus extends AbstractContractGetFileStatusTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class LeaseRecovery extends AbstractContractLeaseRecoveryTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class Mkdir extends AbstractContractMkdirTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class MultipartUploader extends AbstractContractMultipartUploaderTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
    @Override protected int partSizeInBytes() { return isS3() ? 5 << 20 : 1024; }
    @Override protected int getTestPayloadCount() { return isS3() ? 3 : super.getTestPayloadCount(); }
    @Override protected boolean finalizeConsumesUploadIdImmediately() { return !isS3(); }
    @Override protected boolean supportsConcurrentUploadsToSamePath() { return true; }
  }

  public static class Open extends AbstractContractOpenTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
    @Override protected boolean areZeroByteFilesEncrypted() { return isS3(); }
  }

  public static class PathHandle extends AbstractContractPathHandleTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class Rename extends AbstractContractRenameTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class RootDirectory extends AbstractContractRootDirectoryTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class SafeMode extends AbstractContractSafeModeTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class Seek extends AbstractContractSeekTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class SetTimes extends AbstractContractSetTimesTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  public static class Unbuffer extends AbstractContractUnbufferTest {
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }

  @ParameterizedClass
  @MethodSource("params")
  public static class VectoredRead extends AbstractContractVectoredReadTest {
    public VectoredRead(String bufferType) { super(bufferType); }
    @Override protected AbstractFSContract createContract(Configuration conf) { return new Contract(conf); }
  }
}
