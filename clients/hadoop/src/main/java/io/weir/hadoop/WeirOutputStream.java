package io.weir.hadoop;

import java.io.Closeable;
import java.io.IOException;
import java.io.OutputStream;
import java.util.Arrays;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.hadoop.fs.FSExceptionMessages;
import org.apache.hadoop.fs.StreamCapabilities;
import org.apache.hadoop.fs.Syncable;
import org.apache.hadoop.fs.impl.StoreImplementationUtils;
import org.apache.hadoop.fs.statistics.IOStatistics;
import org.apache.hadoop.fs.statistics.IOStatisticsSource;
import org.apache.hadoop.fs.statistics.StreamStatisticNames;
import org.apache.hadoop.fs.statistics.impl.IOStatisticsBinding;

/**
 * Appends to a file one buffer at a time. A buffer is kept until it is acknowledged, so the stream
 * survives the loss of a gateway. After a failure all calls fail, so the file never has a gap.
 */
final class WeirOutputStream extends OutputStream
    implements Syncable, StreamCapabilities, IOStatisticsSource {
  private final RestClient client;
  private final Locality locality;
  private final WeirStatus file;
  private final Closeable afterClose;
  private final AtomicLong bytesWritten = new AtomicLong();
  /** Grows on demand, because a job may have many small files open. */
  private byte[] buffer = new byte[0];

  private int buffered;
  private long acknowledgedSize;
  private IOException failure;
  private boolean isClosed;

  WeirOutputStream(RestClient client, Locality locality, WeirStatus file, Closeable afterClose) {
    this.client = client;
    this.locality = locality;
    this.file = file;
    this.afterClose = afterClose;
    acknowledgedSize = file.getLen();
  }

  @Override
  public void write(int value) throws IOException {
    write(new byte[] {(byte) value}, 0, 1);
  }

  @Override
  public synchronized void write(byte[] source, int start, int length) throws IOException {
    Objects.checkFromIndexSize(start, length, source.length);
    requireUsable();
    int limit = client.settings.writeBufferBytes;
    for (int done = 0; done < length; ) {
      if (buffered == limit) {
        send("flush");
      }
      int count = Math.min(length - done, limit - buffered);
      if (buffered + count > buffer.length) {
        buffer = Arrays.copyOf(buffer, (int) Math.min(limit, 2L * (buffered + count)));
      }
      System.arraycopy(source, start + done, buffer, buffered, count);
      buffered += count;
      done += count;
    }
    bytesWritten.addAndGet(length);
  }

  @Override
  public synchronized void hflush() throws IOException {
    requireUsable();
    if (buffered > 0) {
      send("flush");
    }
  }

  @Override
  public synchronized void hsync() throws IOException {
    requireUsable();
    send("fsync");
  }

  @Override
  public synchronized void close() throws IOException {
    if (isClosed) {
      return;
    }
    try {
      requireUsable();
      if (bytesWritten.get() > 0) {
        send("close");
      }
      afterClose.close();
    } finally {
      isClosed = true;
      buffer = null;
    }
  }

  @Override
  public boolean hasCapability(String capability) {
    return StoreImplementationUtils.isProbeForSyncable(capability)
        || IOSTATISTICS.equalsIgnoreCase(capability);
  }

  @Override
  public IOStatistics getIOStatistics() {
    return IOStatisticsBinding.dynamicIOStatistics()
        .withAtomicLongCounter(StreamStatisticNames.STREAM_WRITE_BYTES, bytesWritten)
        .build();
  }

  private void send(String durability) throws IOException {
    try {
      client.call(
          new Request("POST", "/files/append-at", file.getPath())
              .query("inode", file.inode)
              .query("offset", acknowledgedSize)
              .query("durability", durability)
              .bytes(buffer, buffered)
              .idempotentWith(Map.of("resume", "true"))
              .via(locality.gatewaysNear()));
    } catch (IOException e) {
      failure = e;
      throw e;
    }
    acknowledgedSize += buffered;
    buffered = 0;
  }

  private void requireUsable() throws IOException {
    if (failure != null) {
      throw new IOException("An earlier write failed: " + failure.getMessage(), failure);
    }
    if (isClosed) {
      throw new IOException(file.getPath() + ": " + FSExceptionMessages.STREAM_IS_CLOSED);
    }
  }
}
