package io.weir.hadoop;

import java.io.Closeable;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.CommonPathCapabilities;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.PathIsNotEmptyDirectoryException;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.io.IOUtils;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.Progressable;
import org.apache.hadoop.util.functional.RemoteIterators;

/**
 * Hadoop's file system for {@code weir:///path}, on Weir's REST API. It follows HDFS where Hadoop's
 * specification leaves a choice. See docs/guides/hadoop.md for properties and differences.
 */
public class WeirFileSystem extends FileSystem {
  static final String SCHEME = "weir";
  private static final URI ROOT = URI.create("weir:///");
  private static final Set<String> CAPABILITIES =
      Set.of(
          CommonPathCapabilities.FS_APPEND,
          CommonPathCapabilities.FS_PERMISSIONS,
          CommonPathCapabilities.ETAGS_AVAILABLE,
          CommonPathCapabilities.ETAGS_PRESERVED_IN_RENAME);

  private RestClient client;
  private Namespace namespace;
  private Locality locality;
  private volatile Path workingDirectory = new Path(ROOT);

  @Override
  public void initialize(URI uri, Configuration conf) throws IOException {
    // A host is never taken from a path, which could send the token anywhere.
    if (uri.getAuthority() != null) {
      throw new IOException(
          "Cannot use " + uri + ": expected weir:///PATH, with the gateway in fs.weir.endpoint");
    }
    super.initialize(uri, conf);
    setConf(conf);
    client = new RestClient(new Settings(conf));
    namespace = new Namespace(client, UserGroupInformation.getCurrentUser().getShortUserName());
    locality = new Locality(client);
    workingDirectory = getHomeDirectory();
  }

  @Override
  public String getScheme() {
    return SCHEME;
  }

  @Override
  public URI getUri() {
    return ROOT;
  }

  @Override
  public Path getWorkingDirectory() {
    return workingDirectory;
  }

  @Override
  public void setWorkingDirectory(Path path) {
    workingDirectory = makeQualified(path);
  }

  @Override
  @SuppressWarnings("deprecation")
  public long getDefaultBlockSize() {
    return client.settings.blockSizeBytes;
  }

  @Override
  public boolean hasPathCapability(Path path, String capability) throws IOException {
    return super.hasPathCapability(path, capability) || CAPABILITIES.contains(capability);
  }

  @Override
  public FSDataInputStream open(Path path, int bufferSize) throws IOException {
    var file = new FileVersion(client, locality, namespace.statFile(makeQualified(path)));
    return new FSDataInputStream(new WeirInputStream(file, statistics));
  }

  @Override
  public FSDataOutputStream create(
      Path path, FsPermission mode, boolean overwrite,
      int bufferSize, short replication, long blockSize, Progressable progress) throws IOException {
    Path file = makeQualified(path);
    try {
      return createInParent(file, mode, overwrite);
    } catch (FileNotFoundException e) {
      mkdirs(file.getParent());
      return createInParent(file, mode, overwrite);
    }
  }

  @Override
  public FSDataOutputStream createNonRecursive(
      Path path, FsPermission mode, EnumSet<CreateFlag> flags,
      int bufferSize, short replication, long blockSize, Progressable progress) throws IOException {
    return createInParent(makeQualified(path), mode, flags.contains(CreateFlag.OVERWRITE));
  }

  private FSDataOutputStream createInParent(Path path, FsPermission requested, boolean overwrite)
      throws IOException {
    FsPermission mode = masked(requested == null ? FsPermission.getFileDefault() : requested);
    // Every request checks permissions, so the owner needs them until the file is closed.
    var whileOpen = new FsPermission((short) (mode.toShort() | 0600));
    Closeable restrict = mode.equals(whileOpen) ? () -> {} : () -> setPermission(path, mode);
    return appendTo(namespace.create(path, whileOpen, overwrite), restrict);
  }

  @Override
  public FSDataOutputStream append(Path path, int bufferSize, Progressable progress)
      throws IOException {
    return appendTo(namespace.statFile(makeQualified(path)), () -> {});
  }

  private FSDataOutputStream appendTo(WeirStatus file, Closeable afterClose) {
    var stream = new WeirOutputStream(client, locality, file, afterClose);
    return new FSDataOutputStream(stream, statistics, file.getLen());
  }

  @Override
  public boolean rename(Path from, Path to) throws IOException {
    WeirStatus source = namespace.find(makeQualified(from));
    if (source == null || source.getPath().isRoot()) {
      return false;
    }
    Path target = makeQualified(to);
    WeirStatus existing = namespace.find(target);
    if (existing != null && existing.isDirectory()) {
      target = new Path(target, "./" + source.getPath().getName());
    }
    if (target.equals(source.getPath())) {
      return true;
    }
    if (target.toString().startsWith(source.getPath() + "/")) {
      return false;
    }
    try {
      namespace.rename(source, target, false);
      return true;
    } catch (FileNotFoundException | FileAlreadyExistsException | ParentNotDirectoryException e) {
      return false;
    }
  }

  /** Renames to exactly {@code to}. Replacing an existing target is atomic too. */
  @Override
  @SuppressWarnings("deprecation")
  public void rename(Path from, Path to, Options.Rename... options) throws IOException {
    boolean overwrite = List.of(options).contains(Options.Rename.OVERWRITE);
    namespace.rename(namespace.stat(makeQualified(from)), makeQualified(to), overwrite);
  }

  @Override
  public boolean delete(Path path, boolean recursive) throws IOException {
    Path target = makeQualified(path);
    if (target.isRoot() && !recursive && namespace.list(target).hasNext()) {
      throw new PathIsNotEmptyDirectoryException(target.toString());
    }
    return !target.isRoot() && namespace.delete(target, recursive);
  }

  @Override
  public boolean mkdirs(Path path, FsPermission mode) throws IOException {
    FsPermission requested = mode == null ? FsPermission.getDirDefault() : mode;
    namespace.mkdirs(makeQualified(path), masked(requested));
    return true;
  }

  private FsPermission masked(FsPermission mode) {
    return new FsPermission((short) (mode.toShort() & ~FsPermission.getUMask(getConf()).toShort()));
  }

  @Override
  public FileStatus getFileStatus(Path path) throws IOException {
    return namespace.stat(makeQualified(path));
  }

  @Override
  public FileStatus[] listStatus(Path path) throws IOException {
    return RemoteIterators.toList(listStatusIterator(path)).toArray(new FileStatus[0]);
  }

  @Override
  public RemoteIterator<FileStatus> listStatusIterator(Path path) throws IOException {
    return RemoteIterators.typeCastingRemoteIterator(namespace.list(makeQualified(path)));
  }

  @Override
  protected RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter)
      throws IOException {
    return RemoteIterators.mappingRemoteIterator(
        RemoteIterators.filteringRemoteIterator(
            namespace.list(makeQualified(path)), each -> filter.accept(each.getPath())),
        each -> new WeirStatus.Located(each, getFileBlockLocations(each, 0, each.getLen())));
  }

  /** Returns the hosts that cache each block. A block that is only in the UFS has none. */
  @Override
  public BlockLocation[] getFileBlockLocations(FileStatus file, long offset, long length)
      throws IOException {
    if (file == null || offset < 0 || length < 0 || offset >= file.getLen()) {
      return super.getFileBlockLocations(file, offset, length);
    }
    long clamped = Math.max(1, Math.min(length, file.getLen() - offset));
    Path path = makeQualified(file.getPath());
    return locality.locate(path, offset, clamped).toArray(new BlockLocation[0]);
  }

  @Override
  public void access(Path path, FsAction action) throws IOException {
    if (!namespace.identity().rightsOn(getFileStatus(path)).implies(action)) {
      throw new AccessControlException(path + ": no " + action + " permission");
    }
  }

  @Override
  public void setPermission(Path path, FsPermission mode) throws IOException {
    namespace.setAttributes(makeQualified(path), Map.of("mode", Namespace.octal(mode)));
  }

  @Override
  public void setOwner(Path path, String user, String group) throws IOException {
    long uid = user == null ? -1 : namespace.identity().uidOf(user);
    setNumbers(path, Map.of("uid", uid, "gid", group == null ? -1 : Identity.numberOf(group)));
  }

  @Override
  public void setTimes(Path path, long mtimeMs, long atimeMs) throws IOException {
    setNumbers(path, Map.of("mtimeMs", mtimeMs, "atimeMs", atimeMs));
  }

  /** Sets the attributes whose value is not -1. */
  private void setNumbers(Path path, Map<String, Long> attributes) throws IOException {
    var changes = new HashMap<>(attributes);
    changes.values().removeIf(value -> value == -1);
    namespace.setAttributes(makeQualified(path), changes);
  }

  @Override
  public void close() throws IOException {
    try {
      super.close();
    } finally {
      IOUtils.closeStream(client);
    }
  }
}
