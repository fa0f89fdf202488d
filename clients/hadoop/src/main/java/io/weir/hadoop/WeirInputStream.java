package io.weir.hadoop;

import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.hadoop.fs.CanUnbuffer;
import org.apache.hadoop.fs.FSExceptionMessages;
import org.apache.hadoop.fs.FSInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.statistics.IOStatistics;
import org.apache.hadoop.fs.statistics.IOStatisticsSource;
import org.apache.hadoop.fs.statistics.StreamStatisticNames;
import org.apache.hadoop.fs.statistics.impl.IOStatisticsBinding;

/**
 * Reads the version of a file that was current when it was opened. Requests grow while the access
 * is sequential, and a broken response is resumed at the same byte. Positioned reads use their own
 * requests and run concurrently.
 */
final class WeirInputStream extends FSInputStream
    implements CanUnbuffer, StreamCapabilities, IOStatisticsSource {
  private static final long MIN_WINDOW_BYTES = 256 << 10;
  private static final long MAX_WINDOW_BYTES = 64 << 20;

  private final FileVersion file;
  private final long size;
  private final FileSystem.Statistics statistics;
  private final AtomicLong bytesRead = new AtomicLong();
  private final Cursor sequential = new Cursor(MIN_WINDOW_BYTES);
  private final byte[] oneByte = new byte[1];
  private long position;
  private volatile boolean isClosed;

  WeirInputStream(FileVersion file, FileSystem.Statistics statistics) {
    this.file = file;
    this.statistics = statistics;
    size = file.status.getLen();
  }

  @Override
  public synchronized int read() throws IOException {
    return read(oneByte, 0, 1) < 0 ? -1 : oneByte[0] & 0xff;
  }

  @Override
  public synchronized int read(byte[] target, int start, int length) throws IOException {
    int count = sequential.read(position, target, start, length);
    position += Math.max(count, 0);
    return count;
  }

  @Override
  public int read(long offset, byte[] target, int start, int length) throws IOException {
    try (var cursor = new Cursor(0)) {
      return cursor.read(offset, target, start, length);
    }
  }

  @Override
  public synchronized void seek(long offset) throws IOException {
    requireOpen();
    if (offset < 0 || offset > size) {
      throw new EOFException("Cannot seek to " + offset + " in a file of " + size + " bytes");
    }
    position = offset;
  }

  @Override
  public synchronized long skip(long count) throws IOException {
    long skipped = Math.max(0, Math.min(count, size - position));
    seek(position + skipped);
    return skipped;
  }

  @Override
  public synchronized long getPos() {
    return position;
  }

  @Override
  public synchronized int available() throws IOException {
    requireOpen();
    return (int) Math.min(size - position, Integer.MAX_VALUE);
  }

  @Override
  public boolean seekToNewSource(long offset) {
    return false;
  }

  @Override
  public synchronized void unbuffer() {
    sequential.close();
  }

  @Override
  public void close() {
    isClosed = true;
    unbuffer();
  }

  @Override
  public boolean hasCapability(String capability) {
    return UNBUFFER.equalsIgnoreCase(capability) || IOSTATISTICS.equalsIgnoreCase(capability);
  }

  @Override
  public IOStatistics getIOStatistics() {
    return IOStatisticsBinding.dynamicIOStatistics()
        .withAtomicLongCounter(StreamStatisticNames.STREAM_READ_BYTES, bytesRead)
        .build();
  }

  private void requireOpen() throws IOException {
    if (isClosed) {
      throw new IOException(file.status.getPath() + ": " + FSExceptionMessages.STREAM_IS_CLOSED);
    }
  }

  /** Keeps a response open from one read to the next. */
  private final class Cursor implements Closeable {
    private final long minWindowBytes;
    private long windowBytes;
    private Download download;

    Cursor(long minWindowBytes) {
      this.minWindowBytes = minWindowBytes;
    }

    /** Reads {@code length} bytes, or fewer at the end of the file. */
    int read(long offset, byte[] target, int start, int length) throws IOException {
      requireOpen();
      validatePositionedReadArgs(offset, target, start, length);
      if (offset >= size) {
        return length == 0 ? 0 : -1;
      }
      int total = (int) Math.min(length, size - offset);
      for (int done = 0; done < total; ) {
        done += readSome(offset + done, target, start + done, total - done);
      }
      bytesRead.addAndGet(total);
      statistics.incrementBytesRead(total);
      return total;
    }

    private int readSome(long offset, byte[] target, int start, int length) throws IOException {
      Backoff backoff = file.newBackoff();
      while (true) {
        if (download == null || !download.canRead(offset)) {
          boolean isSequential = download != null && download.end == offset;
          windowBytes = isSequential ? Math.min(8 * windowBytes, MAX_WINDOW_BYTES) : minWindowBytes;
          close();
          download = file.download(offset, offset + Math.max(length, windowBytes));
        }
        try {
          return download.read(offset, target, start, length);
        } catch (IOException e) {
          if (!backoff.pause()) {
            // Never an EOFException, which some readers take for the end of the file.
            throw new IOException("Cannot read " + file.status.getPath() + ": " + e, e);
          }
        }
      }
    }

    @Override
    public void close() {
      if (download != null) {
        download.close();
        download = null;
      }
    }
  }
}
