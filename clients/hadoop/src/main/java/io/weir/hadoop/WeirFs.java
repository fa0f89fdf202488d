package io.weir.hadoop;

import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.DelegateToFileSystem;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;

/**
 * Adapts {@link WeirFileSystem} to {@code FileContext}, which YARN and Spark's streaming
 * checkpoints use. Name this class in {@code fs.AbstractFileSystem.weir.impl}.
 */
public class WeirFs extends DelegateToFileSystem {
  public WeirFs(URI uri, Configuration conf) throws IOException, URISyntaxException {
    super(uri, new WeirFileSystem(), conf, WeirFileSystem.SCHEME, false);
  }

  /** Replaces the target atomically, whereas the inherited method deletes it first. */
  @Override
  public void renameInternal(Path from, Path to, boolean overwrite) throws IOException {
    var option = overwrite ? Options.Rename.OVERWRITE : Options.Rename.NONE;
    ((WeirFileSystem) fsImpl).rename(from, to, option);
  }
}
