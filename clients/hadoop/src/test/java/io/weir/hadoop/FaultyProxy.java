package io.weir.hadoop;

import java.io.Closeable;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.hadoop.util.Daemon;

/** A TCP proxy on loopback that breaks connections to the real gateway at chosen points. */
final class FaultyProxy implements Closeable {
  final AtomicInteger cuts = new AtomicInteger();
  /** The connection breaks once when this many more bytes of requests have passed. */
  final AtomicLong requestBytesLeft = new AtomicLong(-1);
  /** The same for responses. */
  final AtomicLong responseBytesLeft = new AtomicLong(-1);

  private final ServerSocket server = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
  private volatile String doomedRequest;

  FaultyProxy(URI gateway) throws IOException {
    inBackground(
        () -> {
          while (true) {
            Socket client = server.accept();
            var upstream = new Socket(gateway.getHost(), gateway.getPort());
            inBackground(() -> forward(client, upstream, requestBytesLeft));
            inBackground(() -> forward(upstream, client, responseBytesLeft));
          }
        });
  }

  String url() {
    return "http://127.0.0.1:" + server.getLocalPort();
  }

  /** Drops the response to the next request that begins with this text. */
  void dropResponseTo(String prefix) {
    doomedRequest = prefix;
  }

  private Void forward(Socket from, Socket to, AtomicLong bytesLeft) throws IOException {
    try (from; to) {
      to.setTcpNoDelay(true);
      byte[] buffer = new byte[8192];
      for (int count; (count = from.getInputStream().read(buffer)) > 0; ) {
        String prefix = doomedRequest;
        if (prefix != null && new String(buffer, StandardCharsets.ISO_8859_1).startsWith(prefix)) {
          doomedRequest = null;
          responseBytesLeft.set(0);
        }
        long left = bytesLeft.getAndAdd(-count);
        if (left >= 0 && left < count) {
          cuts.incrementAndGet();
          break;
        }
        to.getOutputStream().write(buffer, 0, count);
      }
      return null;
    }
  }

  private static void inBackground(Callable<Void> task) {
    new Daemon(new FutureTask<>(task)).start();
  }

  @Override
  public void close() throws IOException {
    server.close();
  }
}
