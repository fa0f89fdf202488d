package io.weir.hadoop;

import com.google.gson.JsonObject;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.EtagSource;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;

/** The attributes of a file, with the inode and ETag that identify it and its content. */
final class WeirStatus extends FileStatus implements EtagSource {
  private static final long serialVersionUID = 1L;

  final long inode;
  /** Like the ETag, but appends do not change it. */
  final String baseEtag;

  private final String etag;
  private final boolean hasExtendedAcl;

  /** Converts a FileInfo of the REST API. */
  WeirStatus(Path path, JsonObject info, Identity identity, long blockSizeBytes) {
    super(
        info.get("kind").getAsString().equals("file") ? info.get("size").getAsLong() : 0,
        info.get("kind").getAsString().equals("directory"),
        1,
        blockSizeBytes,
        info.get("mtimeMs").getAsLong(),
        info.get("atimeMs").getAsLong(),
        new FsPermission(Short.parseShort(info.get("mode").getAsString(), 8)),
        identity.nameOf(info.get("uid").getAsLong()),
        info.get("gid").getAsString(),
        path);
    inode = info.get("inode").getAsLong();
    etag = info.has("etag") ? info.get("etag").getAsString() : null;
    baseEtag = info.has("baseEtag") ? info.get("baseEtag").getAsString() : etag;
    hasExtendedAcl = info.has("hasAcl");
  }

  /** Returns the widest mode that gives nobody more on a copy with another group and no ACL. */
  int modeOfCopy() {
    int mode = getPermission().toShort();
    int shared = hasExtendedAcl ? 0 : mode >> 3 & mode & 07;
    return mode & 0700 | shared * 011;
  }

  /** Returns null unless this is a regular file. */
  @Override
  public String getEtag() {
    return etag;
  }

  /** A status with block locations that keeps its ETag. */
  static final class Located extends LocatedFileStatus implements EtagSource {
    private static final long serialVersionUID = 1L;

    private final String etag;

    Located(WeirStatus status, BlockLocation[] locations) {
      super(status, locations);
      etag = status.etag;
    }

    @Override
    public String getEtag() {
      return etag;
    }
  }
}
