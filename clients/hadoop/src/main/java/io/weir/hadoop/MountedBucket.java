package io.weir.hadoop;

import java.io.File;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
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
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathFilter;
import org.apache.hadoop.fs.PathIOException;
import org.apache.hadoop.fs.PathIsNotEmptyDirectoryException;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.fs.s3a.S3AFileStatus;
import org.apache.hadoop.fs.s3a.S3AUtils;
import org.apache.hadoop.fs.s3a.Tristate;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.util.Progressable;
import org.apache.hadoop.util.functional.ConsumerRaisingIOE;
import org.apache.hadoop.util.functional.RemoteIterators;

/**
 * Gives S3A's behaviour to the paths of a bucket that are in or above a mount. Hadoop's base class
 * derives recursive listings, builders and the like from the operations here.
 *
 * <p>Invariants: a mounted key is changed only through Weir, and a change is in the bucket when its
 * call returns. Programs that use the bucket directly therefore see the same files.
 */
final class MountedBucket extends FileSystem {
  private static final int ANY_MODE = 0777;

  private final WeirS3AFileSystem s3a;
  private final RestClient client;
  private final Namespace namespace;
  private final Locality locality;
  private final BucketMounts mounts;
  private final boolean syncs;
  private final FsPermission umask;
  private final String encryption;
  private final String encryptionKey;

  MountedBucket(WeirS3AFileSystem s3a, Configuration conf, Statistics statistics)
      throws IOException {
    this.s3a = s3a;
    this.statistics = statistics;
    setConf(conf);
    syncs = conf.getBoolean("fs.s3a.weir.sync", true);
    umask = FsPermission.getUMask(conf);
    encryption = s3a.getS3EncryptionAlgorithm().getMethod();
    encryptionKey = encryption.isEmpty() ? "" : S3AUtils.getS3EncryptionKey(s3a.getBucket(), conf);
    client = new RestClient(new Settings(conf));
    namespace = new Namespace(client, s3a.getUsername());
    locality = new Locality(client);
    mounts = new BucketMounts(client, s3a.getBucket(), conf);
  }

  boolean concerns(Path path) throws IOException {
    return mounts.covering(path) != null || isAboveMount(path);
  }

  private boolean isAboveMount(Path path) throws IOException {
    return !mounts.prefixesBelow(path).isEmpty();
  }

  /** Returns whether a directory is a mounted prefix or above one. It then always exists. */
  private boolean isFixed(Path path) throws IOException {
    var mount = mounts.covering(path);
    return isAboveMount(path) || (mount != null && mount.prefix.equals(BucketMounts.keyOf(path)));
  }

  /**
   * Returns the weir:// path of a mounted key, after loading outside changes within {@code scope}.
   * Weir confirms the mount, because after an unmount the same path leads to other storage.
   */
  private Path enter(Path path, String scope) throws IOException {
    var mount = mounts.covering(path);
    if (mount == null) {
      throw new PathIOException(path.toString(), "Cannot continue: it is no longer mounted");
    }
    if (encryption.equals("SSE-C") || encryption.startsWith("CSE")) {
      String hint = ". Hint: set fs.s3a.bucket." + s3a.getBucket() + ".weir.enabled to false";
      throw new PathIOException(path.toString(), "Weir does not support " + encryption + hint);
    }
    try {
      namespace.sync(mount.toWeir(path), mount.id, syncs && !mount.isDataSet ? scope : "none");
    } catch (WeirException e) {
      mounts.expire();
      throw e;
    }
    return mount.toWeir(path);
  }

  /** Like {@link #enter}, for an operation that must not reach into other storage below the path. */
  private Path enterTree(Path path) throws IOException {
    if (mounts.hasNestedMount(enter(path, "none"))) {
      throw new PathIOException(path.toString(), "Weir has other storage mounted below it");
    }
    return enter(path, "tree");
  }

  /** Checks the mounts at and below a path, so that an operation does not stop halfway. */
  private void requireWritable(Path path) throws IOException {
    List<Path> paths = mounts.prefixesBelow(path);
    paths.add(path);
    for (Path each : paths) {
      var mount = mounts.covering(each);
      if (mount != null && mount.isReadOnly) {
        throw new AccessControlException(each + ": Weir's mount " + mount.point + " is read-only");
      }
      if (mount != null && !encryptsAsConfigured(mount)) {
        String hint = ". Hint: set its options sse and sseKmsKeyId to match fs.s3a.encryption.*";
        throw new PathIOException(
            each.toString(), "Weir's mount " + mount.point + " encrypts differently" + hint);
      }
    }
  }

  private boolean encryptsAsConfigured(BucketMounts.Mount mount) {
    var methods = Map.of("AES256", "AES256", "aws:kms", "SSE-KMS", "aws:kms:dsse", "DSSE-KMS");
    String key = mount.option("sseKmsKeyId");
    String method = methods.getOrDefault(mount.option("sse"), key.isEmpty() ? "" : "SSE-KMS");
    return encryption.isEmpty()
        || (encryption.equals(method) && (encryptionKey.isEmpty() || encryptionKey.equals(key)));
  }

  @Override
  public FileStatus getFileStatus(Path given) throws IOException {
    Path path = makeQualified(given);
    if (!concerns(path)) {
      return s3a.getFileStatus(path);
    }
    return isFixed(path) ? directoryAt(path) : statusAt(path, namespace.stat(enter(path, "name")));
  }

  private FileStatus find(Path path) throws IOException {
    try {
      return getFileStatus(path);
    } catch (FileNotFoundException e) {
      return null;
    }
  }

  private FileStatus directoryAt(Path path) {
    return new S3AFileStatus(Tristate.UNKNOWN, path, s3a.getUsername());
  }

  /** Omits Weir's ETag, which S3A would compare with the bucket's. */
  private FileStatus statusAt(Path path, WeirStatus status) {
    if (status.isDirectory()) {
      return directoryAt(path);
    }
    return new S3AFileStatus(
        status.getLen(), status.getModificationTime(), path,
        s3a.getDefaultBlockSize(path), s3a.getUsername(), null, null);
  }

  @Override
  public FileStatus[] listStatus(Path given) throws IOException {
    Path path = makeQualified(given);
    if (!concerns(path)) {
      return s3a.listStatus(path);
    }
    Map<Path, FileStatus> entries = new TreeMap<>();
    if (mounts.covering(path) == null) {
      for (FileStatus entry : s3a.listDirectly(path)) {
        entries.put(entry.getPath(), entry);
      }
      // An object can have the name of this directory, and S3A lists "a/../b" as the parent of "a".
      // A recursive delete or rename must not follow such entries.
      entries.keySet().removeIf(entry -> !path.equals(entry.getParent()));
    } else {
      Path listed = enter(path, "directory");
      for (WeirStatus entry : RemoteIterators.toList(namespace.list(listed))) {
        String name = entry.getPath().getName();
        boolean isItself = entry.getPath().depth() == listed.depth();
        Path at = isItself ? path : new Path(path, BucketMounts.keyOf(path) + name);
        // Skip other tools' directory markers, and keys that no Hadoop path can name.
        if (!name.endsWith("_$folder$") && !name.matches("%S3%(.*%|(%2E)*)")) {
          entries.put(at, statusAt(at, entry));
        }
      }
    }
    for (Path child : mounts.prefixesBelow(path)) {
      while (child.depth() > path.depth() + 1) {
        child = child.getParent();
      }
      entries.put(child, directoryAt(child));
    }
    return entries.values().toArray(new FileStatus[0]);
  }

  @Override
  public RemoteIterator<LocatedFileStatus> listLocatedStatus(Path path, PathFilter filter)
      throws IOException {
    return super.listLocatedStatus(path, filter);
  }

  @Override
  public BlockLocation[] getFileBlockLocations(FileStatus file, long offset, long length)
      throws IOException {
    Path path = makeQualified(file.getPath());
    var mount = mounts.covering(path);
    if (mount != null && offset >= 0 && length > 0 && offset < file.getLen()) {
      long clamped = Math.min(length, file.getLen() - offset);
      try {
        return locality.locate(mount.toWeir(path), offset, clamped).toArray(new BlockLocation[0]);
      } catch (FileNotFoundException | AccessControlException e) {
        // Locations are only a hint. One deleted or private file must not end a listing.
      }
    }
    return super.getFileBlockLocations(file, offset, length);
  }

  @Override
  public void access(Path given, FsAction action) throws IOException {
    Path path = makeQualified(given);
    if (mounts.covering(path) != null
        && !namespace.identity().rightsOn(namespace.stat(enter(path, "name"))).implies(action)) {
      throw new AccessControlException(path + ": no " + action + " permission");
    }
  }

  @Override
  public FSDataInputStream open(Path given, int bufferSize) throws IOException {
    Path path = makeQualified(given);
    if (isFixed(path)) {
      throw new FileNotFoundException(path + " is a directory");
    }
    var file = new FileVersion(client, locality, namespace.statFile(enter(path, "name")));
    return new FSDataInputStream(new WeirInputStream(file, statistics));
  }

  @Override
  public FSDataOutputStream create(
      Path given, FsPermission ignored, boolean overwrite,
      int bufferSize, short replication, long blockSize, Progressable progress) throws IOException {
    return createFile(makeQualified(given), overwrite, ANY_MODE);
  }

  /** A new file in a mount gets no permission that {@code maxMode} lacks. */
  private FSDataOutputStream createFile(Path path, boolean overwrite, int maxMode)
      throws IOException {
    if (!concerns(path)) {
      return s3a.create(path, overwrite);
    }
    requireWritable(path);
    FileStatus existing = find(path);
    if (existing != null && (existing.isDirectory() || !overwrite)) {
      throw new FileAlreadyExistsException(path + " already exists");
    }
    FsPermission mode = limited(FsPermission.getFileDefault(), maxMode);
    ConsumerRaisingIOE<File> upload =
        file -> {
          Path target = enter(path, "none");
          createDirectories(target.getParent());
          namespace.upload(target, file, mode, overwrite, locality.gatewaysNear());
        };
    return new FSDataOutputStream(new SpooledOutputStream(getConf(), upload), statistics);
  }

  /** Creates missing parents nevertheless, as S3A does. */
  @Override
  public FSDataOutputStream createNonRecursive(
      Path path, FsPermission ignored, EnumSet<CreateFlag> flags,
      int bufferSize, short replication, long blockSize, Progressable progress) throws IOException {
    return create(path, flags.contains(CreateFlag.OVERWRITE));
  }

  @Override
  public FSDataOutputStream append(Path path, int bufferSize, Progressable progress)
      throws IOException {
    return s3a.append(path, bufferSize, progress);
  }

  @Override
  public boolean mkdirs(Path given, FsPermission ignored) throws IOException {
    return makeDirectory(makeQualified(given), ANY_MODE);
  }

  private boolean makeDirectory(Path path, int maxMode) throws IOException {
    if (!concerns(path)) {
      return s3a.mkdirs(path);
    }
    if (!isFixed(path)) {
      Path directory = enter(path, "name");
      if (createDirectories(directory, maxMode)) {
        namespace.settle(directory);
      }
    }
    return true;
  }

  private FsPermission limited(FsPermission mode, int maxMode) {
    return new FsPermission((short) (mode.applyUMask(umask).toShort() & maxMode));
  }

  private void createDirectories(Path weirPath) throws IOException {
    createDirectories(weirPath, ANY_MODE);
  }

  /** Applies the umask to missing parents too. Returns false if the directory exists. */
  private boolean createDirectories(Path weirPath, int maxMode) throws IOException {
    WeirStatus existing = namespace.find(weirPath);
    if (existing != null && existing.isDirectory()) {
      return false;
    }
    createDirectories(weirPath.getParent());
    namespace.mkdirs(weirPath, limited(FsPermission.getDirDefault(), maxMode));
    return true;
  }

  @Override
  public boolean delete(Path given, boolean recursive) throws IOException {
    Path path = makeQualified(given);
    if (!concerns(path)) {
      return s3a.delete(path, recursive);
    }
    if (path.isRoot()) {
      return false;
    }
    requireWritable(path);
    if (isFixed(path)) {
      for (FileStatus child : listStatus(path)) {
        if (!recursive && !isFixed(child.getPath())) {
          throw new PathIsNotEmptyDirectoryException(path.toString());
        }
        delete(child.getPath(), recursive);
      }
      return true;
    }
    Path target = recursive ? enterTree(path) : enter(path, "directory");
    boolean existed = namespace.delete(target, recursive);
    namespace.settle(target);
    return existed;
  }

  /** Follows S3A, where a directory takes the place of an empty one instead of moving into it. */
  @Override
  public boolean rename(Path givenFrom, Path givenTo) throws IOException {
    Path from = makeQualified(givenFrom);
    Path to = makeQualified(givenTo);
    if (from.isRoot() || to.isRoot()) {
      return false;
    }
    FileStatus source = getFileStatus(from);
    if (BucketMounts.keyOf(to).startsWith(BucketMounts.keyOf(from))) {
      return source.isFile() && to.equals(from);
    }
    FileStatus existing = find(to);
    if (existing == null) {
      FileStatus parent = find(to.getParent());
      if (parent != null && parent.isFile()) {
        return false;
      }
    } else if (existing.isFile()) {
      throw new FileAlreadyExistsException(to + " already exists");
    } else if (source.isFile()) {
      to = new Path(to, BucketMounts.keyOf(to) + from.getName());
    } else if (listStatus(to).length > 0) {
      return false;
    }
    requireWritable(from);
    requireWritable(to);
    move(source, to, existing != null);
    return true;
  }

  /** Renames within one route, and copies and deletes between two. */
  private void move(FileStatus source, Path to, boolean overwrite) throws IOException {
    Path from = source.getPath();
    var fromMount = mounts.covering(from);
    var toMount = mounts.covering(to);
    boolean isSameMount = fromMount != null && toMount != null && fromMount.id == toMount.id;
    if (!concerns(from) && !concerns(to)) {
      if (!s3a.rename(from, to)) {
        throw new PathIOException(from.toString(), "Cannot rename it to " + to);
      }
    } else if (isSameMount && !isFixed(from) && !isFixed(to)) {
      Path target = enter(to, "none");
      WeirStatus moved = namespace.stat(enterTree(from));
      createDirectories(target.getParent());
      namespace.rename(moved, target, overwrite);
      namespace.settle(target);
    } else if (source.isDirectory()) {
      makeDirectory(to, modeOfCopy(from) | 0700);
      for (FileStatus child : listStatus(from)) {
        move(child, new Path(to, BucketMounts.keyOf(to) + child.getPath().getName()), false);
      }
      delete(from, false);
    } else {
      copy(from, to, overwrite);
      delete(from, false);
    }
  }

  /** Returns the widest mode for a copy. A key outside the mounts has no mode to keep. */
  private int modeOfCopy(Path from) throws IOException {
    var mount = mounts.covering(from);
    return mount == null ? ANY_MODE : namespace.stat(mount.toWeir(from)).modeOfCopy();
  }

  private void copy(Path from, Path to, boolean overwrite) throws IOException {
    int maxMode = modeOfCopy(from);
    try (var in = s3a.open(from); var out = createFile(to, overwrite, maxMode)) {
      try {
        in.transferTo(out);
      } catch (IOException | RuntimeException e) {
        out.abort();
        throw e;
      }
    }
  }

  @Override
  public boolean hasPathCapability(Path path, String capability) throws IOException {
    return CommonPathCapabilities.ABORTABLE_STREAM.equals(capability)
        || super.hasPathCapability(path, capability);
  }

  @Override
  public URI getUri() {
    return s3a.getUri();
  }

  @Override
  public Path makeQualified(Path path) {
    return s3a.makeQualified(path);
  }

  @Override
  public Path getWorkingDirectory() {
    return s3a.getWorkingDirectory();
  }

  @Override
  public void setWorkingDirectory(Path path) {
    s3a.setWorkingDirectory(path);
  }

  @Override
  public void close() throws IOException {
    client.close();
  }
}
