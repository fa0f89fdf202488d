package io.weir.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.util.EnumSet;
import java.util.concurrent.CompletableFuture;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.BulkDelete;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FSDataOutputStreamBuilder;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.PathIOException;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.impl.OpenFileParameters;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.fs.s3a.S3AFileSystem;
import org.apache.hadoop.fs.s3a.Statistic;
import org.apache.hadoop.fs.s3a.audit.AuditSpanS3A;
import org.apache.hadoop.fs.s3a.impl.S3AMultipartUploaderBuilder;
import org.apache.hadoop.io.IOUtils;
import org.apache.hadoop.security.ProviderUtils;
import org.apache.hadoop.util.Progressable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Serves {@code s3a://} paths through Weir if they are mounted, and leaves all others to S3A. Name
 * this class in {@code fs.s3a.impl}; see docs/guides/hadoop.md.
 *
 * <p>It extends S3A instead of wrapping it, because Hadoop's committer factory for {@code s3a://}
 * accepts no other class.
 */
public class WeirS3AFileSystem extends S3AFileSystem {
  private static final Logger LOG = LoggerFactory.getLogger(WeirS3AFileSystem.class);
  private static final String CONTEXT_KEY = "fs.AbstractFileSystem.s3a.impl";

  /** Null if the bucket bypasses Weir. */
  private MountedBucket mounted;

  @Override
  public void initialize(URI uri, Configuration original) throws IOException {
    super.initialize(uri, original);
    // S3A has applied the bucket's own properties to this copy.
    var conf = ProviderUtils.excludeIncompatibleCredentialProviders(getConf(), S3AFileSystem.class);
    if (!conf.getBoolean("fs.s3a.weir.enabled", true)) {
      return;
    }
    if (!WeirS3A.class.getName().equals(conf.getTrimmed(CONTEXT_KEY))) {
      LOG.warn("FileContext bypasses Weir unless {} is {}", CONTEXT_KEY, WeirS3A.class.getName());
    }
    try {
      mounted = new MountedBucket(this, conf, statistics);
    } catch (IOException e) {
      IOUtils.closeStream(this);
      throw e;
    }
  }

  /** Returns whether the path, or any path below it, is mounted. */
  boolean isRouted(Path path) throws IOException {
    return mounted != null && mounted.concerns(makeQualified(path));
  }

  FileStatus[] listDirectly(Path path) throws IOException {
    try {
      return super.listStatus(path);
    } catch (FileNotFoundException e) {
      return new FileStatus[0];
    }
  }

  /** Stops S3A's committers, which announce their destination here when they are constructed. */
  @Override
  public AuditSpanS3A createSpan(String operation, String path, String other) throws IOException {
    if (Statistic.COMMITTER_COMMIT_JOB.getSymbol().equals(operation)
        && path != null
        && path.contains("://")
        && isRouted(new Path(path))) {
      throw new PathIOException(
          path,
          "Cannot use an S3A committer on a mounted path, because it would bypass Weir."
              + " Hint: set fs.s3a.committer.name to file");
    }
    return super.createSpan(operation, path, other);
  }

  @Override
  public S3AMultipartUploaderBuilder createMultipartUploader(Path path) throws IOException {
    if (isRouted(path)) {
      throw new UnsupportedOperationException(path + ": a multipart uploader would bypass Weir");
    }
    return super.createMultipartUploader(path);
  }

  @Override
  @SuppressWarnings("rawtypes")
  public FSDataOutputStreamBuilder createFile(Path path) {
    try {
      return isRouted(path) ? mounted.createFile(path) : super.createFile(path);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Serves both {@code delete} and {@code deleteOnExit}. */
  @Override
  protected boolean deleteWithoutCloseCheck(Path path, boolean recursive) throws IOException {
    return isRouted(path)
        ? mounted.delete(path, recursive)
        : super.deleteWithoutCloseCheck(path, recursive);
  }

  @Override
  public BlockLocation[] getFileBlockLocations(FileStatus file, long offset, long length)
      throws IOException {
    return file != null && isRouted(file.getPath())
        ? mounted.getFileBlockLocations(file, offset, length)
        : super.getFileBlockLocations(file, offset, length);
  }

  @Override
  public FSDataInputStream open(Path path, int bufferSize) throws IOException {
    return isRouted(path) ? mounted.open(path, bufferSize) : super.open(path, bufferSize);
  }

  @Override
  public CompletableFuture<FSDataInputStream> openFileWithOptions(
      Path path, OpenFileParameters parameters) throws IOException {
    return isRouted(path)
        ? mounted.openFile(path).build()
        : super.openFileWithOptions(path, parameters);
  }

  @Override
  public FSDataOutputStream create(
      Path path, FsPermission mode, boolean overwrite,
      int bufferSize, short replication, long blockSize, Progressable progress) throws IOException {
    return isRouted(path)
        ? mounted.create(path, mode, overwrite, bufferSize, replication, blockSize, progress)
        : super.create(path, mode, overwrite, bufferSize, replication, blockSize, progress);
  }

  @Override
  public FSDataOutputStream createNonRecursive(
      Path path, FsPermission mode, EnumSet<CreateFlag> flags,
      int bufferSize, short replication, long blockSize, Progressable progress) throws IOException {
    return isRouted(path)
        ? mounted.createNonRecursive(path, mode, flags, bufferSize, replication, blockSize, progress)
        : super.createNonRecursive(path, mode, flags, bufferSize, replication, blockSize, progress);
  }

  @Override
  public void copyFromLocalFile(boolean deletesSource, boolean overwrite, Path from, Path to)
      throws IOException {
    if (isRouted(to)) {
      mounted.copyFromLocalFile(deletesSource, overwrite, from, to);
    } else {
      super.copyFromLocalFile(deletesSource, overwrite, from, to);
    }
  }

  @Override
  public boolean rename(Path from, Path to) throws IOException {
    return isRouted(from) || isRouted(to) ? mounted.rename(from, to) : super.rename(from, to);
  }

  @Override
  public BulkDelete createBulkDelete(Path path) throws IOException {
    return isRouted(path) ? mounted.createBulkDelete(path) : super.createBulkDelete(path);
  }

  @Override
  public boolean mkdirs(Path path, FsPermission mode) throws IOException {
    return isRouted(path) ? mounted.mkdirs(path, mode) : super.mkdirs(path, mode);
  }

  @Override
  public FileStatus getFileStatus(Path path) throws IOException {
    return isRouted(path) ? mounted.getFileStatus(path) : super.getFileStatus(path);
  }

  @Override
  public boolean exists(Path path) throws IOException {
    return isRouted(path) ? mounted.exists(path) : super.exists(path);
  }

  @Override
  @SuppressWarnings("deprecation")
  public boolean isDirectory(Path path) throws IOException {
    return isRouted(path) ? mounted.isDirectory(path) : super.isDirectory(path);
  }

  @Override
  @SuppressWarnings("deprecation")
  public boolean isFile(Path path) throws IOException {
    return isRouted(path) ? mounted.isFile(path) : super.isFile(path);
  }

  @Override
  public void access(Path path, FsAction action) throws IOException {
    if (isRouted(path)) {
      mounted.access(path, action);
    } else {
      super.access(path, action);
    }
  }

  @Override
  public FileStatus[] listStatus(Path path) throws IOException {
    return isRouted(path) ? mounted.listStatus(path) : super.listStatus(path);
  }

  @Override
  public RemoteIterator<FileStatus> listStatusIterator(Path path) throws IOException {
    return isRouted(path) ? mounted.listStatusIterator(path) : super.listStatusIterator(path);
  }

  @Override
  public RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter)
      throws IOException {
    return isRouted(path)
        ? mounted.listLocatedStatus(path, filter)
        : super.listLocatedStatus(path, filter);
  }

  @Override
  public RemoteIterator<LocatedFileStatus> listFiles(Path path, boolean recursive)
      throws IOException {
    return isRouted(path) ? mounted.listFiles(path, recursive) : super.listFiles(path, recursive);
  }

  @Override
  public ContentSummary getContentSummary(Path path) throws IOException {
    return isRouted(path) ? mounted.getContentSummary(path) : super.getContentSummary(path);
  }

  @Override
  public boolean hasPathCapability(Path path, String capability) throws IOException {
    return isRouted(path)
        ? mounted.hasPathCapability(path, capability)
        : super.hasPathCapability(path, capability);
  }

  @Override
  public void close() throws IOException {
    try {
      super.close();
    } finally {
      IOUtils.closeStream(mounted);
    }
  }
}
