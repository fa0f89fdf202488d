package io.weir.hadoop;

import java.io.BufferedInputStream;
import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import org.apache.hadoop.io.IOUtils;
import org.apache.http.client.methods.CloseableHttpResponse;

/** The body of one range response. Offsets are positions in the file. */
final class Download implements Closeable {
  /** Discarding up to this many bytes is cheaper than a new request or connection. */
  private static final int MAX_SKIP_BYTES = 256 << 10;

  final long end;
  private final CloseableHttpResponse response;
  private final InputStream body;
  private long position;
  private boolean hasFailed;

  Download(CloseableHttpResponse response, long from, long end) throws IOException {
    if (response.getStatusLine().getStatusCode() != 206) {
      response.close();
      throw new IOException("Cannot read a range: a proxy has ignored the Range header");
    }
    this.response = response;
    this.end = end;
    body = new BufferedInputStream(response.getEntity().getContent());
    position = from;
  }

  boolean canRead(long offset) {
    return !hasFailed && offset >= position && offset < end && offset - position <= MAX_SKIP_BYTES;
  }

  /** Reads at least one byte at an offset that {@link #canRead} accepts. */
  int read(long offset, byte[] target, int start, int length) throws IOException {
    try {
      IOUtils.skipFully(body, offset - position);
      int count = body.read(target, start, length);
      if (count < 0) {
        throw new EOFException("The response ended early");
      }
      position = offset + count;
      return count;
    } catch (IOException e) {
      hasFailed = true;
      throw e;
    }
  }

  @Override
  public void close() {
    // Closing the body drains it and keeps the connection. Closing only the response drops it.
    if (!hasFailed && end - position <= MAX_SKIP_BYTES) {
      IOUtils.closeStream(body);
    }
    IOUtils.closeStream(response);
  }
}
