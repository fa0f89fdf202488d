package io.weir.hadoop;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.contract.AbstractBondedFSContract;
import org.apache.hadoop.fs.contract.ContractOptions;

/** Tells Hadoop's contract tests what the cluster at $WEIR_ENDPOINT supports. */
final class WeirContract extends AbstractBondedFSContract implements ContractOptions {
  private static final List<String> FEATURES =
      List.of(
          IS_CASE_SENSITIVE,
          METADATA_UPDATED_ON_HSYNC,
          REJECTS_SEEK_PAST_EOF,
          RENAME_RETURNS_FALSE_IF_DEST_EXISTS,
          RENAME_RETURNS_FALSE_IF_SOURCE_MISSING,
          SUPPORTS_APPEND,
          SUPPORTS_ATOMIC_RENAME,
          SUPPORTS_BLOCK_LOCALITY,
          SUPPORTS_GETFILESTATUS,
          SUPPORTS_HFLUSH,
          SUPPORTS_HSYNC,
          SUPPORTS_POSITIONED_READABLE,
          SUPPORTS_SEEK,
          SUPPORTS_SETTIMES,
          SUPPORTS_STRICT_EXCEPTIONS,
          SUPPORTS_UNBUFFER,
          SUPPORTS_UNIX_PERMISSIONS,
          TEST_ROOT_TESTS_ENABLED);

  WeirContract(Configuration conf) {
    super(conf);
    requireDisposableCluster();
    conf.set("fs.contract.test.fs.weir", "weir:///");
    FEATURES.forEach(feature -> conf.setBoolean(getConfKey(feature), true));
  }

  /** Protects the cluster of a user who runs {@code mvn package} with $WEIR_ENDPOINT set. */
  static void requireDisposableCluster() {
    assertTrue(
        Boolean.getBoolean("weir.cluster.disposable"),
        "These tests delete all files. Hint: npm run test:full hadoop, or mvn -DskipTests");
  }

  @Override
  public String getScheme() {
    return WeirFileSystem.SCHEME;
  }
}
