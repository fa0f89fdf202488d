package io.weir.hadoop;

import com.fasterxml.jackson.databind.JsonNode;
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
  private final String etag;

  /** Converts a FileInfo of the REST API. */
  WeirStatus(Path path, JsonNode info, Identity identity, long blockSizeBytes) {
    super(
        info.get("kind").asText().equals("file") ? info.get("size").asLong() : 0,
        info.get("kind").asText().equals("directory"),
        1,
        blockSizeBytes,
        info.get("mtimeMs").asLong(),
        info.get("atimeMs").asLong(),
        new FsPermission(Short.parseShort(info.get("mode").asText(), 8)),
        identity.nameOf(info.get("uid").asLong()),
        info.get("gid").asText(),
        path);
    inode = info.get("inode").asLong();
    etag = info.path("etag").textValue();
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
