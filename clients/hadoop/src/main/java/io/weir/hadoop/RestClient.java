package io.weir.hadoop;

import com.google.gson.Gson;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import java.io.Closeable;
import java.io.IOException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.security.cert.CertificateException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import org.apache.hadoop.util.Daemon;
import org.apache.hadoop.util.Time;
import org.apache.http.HttpEntity;
import org.apache.http.client.config.RequestConfig;
import org.apache.http.client.methods.CloseableHttpResponse;
import org.apache.http.client.methods.HttpUriRequest;
import org.apache.http.client.protocol.HttpClientContext;
import org.apache.http.config.RegistryBuilder;
import org.apache.http.conn.socket.ConnectionSocketFactory;
import org.apache.http.conn.socket.PlainConnectionSocketFactory;
import org.apache.http.conn.ssl.SSLConnectionSocketFactory;
import org.apache.http.impl.client.CloseableHttpClient;
import org.apache.http.impl.client.HttpClients;
import org.apache.http.impl.conn.PoolingHttpClientConnectionManager;
import org.apache.http.util.EntityUtils;

/**
 * Sends requests to the gateways, with failover and retries. A request that may have taken effect
 * is repeated only if it is idempotent. Thread-safe.
 */
final class RestClient implements Closeable {
  static final Gson JSON = new Gson();

  private static final int CONNECT_TIMEOUT_MS = 5000;
  /** A gateway that has failed is tried last for this long. */
  private static final long AVOID_MS = 60_000;
  /** Aborts overdue requests, because a socket's timeout does not apply to writes. */
  private static final ScheduledThreadPoolExecutor WATCHDOG =
      new ScheduledThreadPoolExecutor(1, new Daemon.DaemonFactory());

  static {
    WATCHDOG.setRemoveOnCancelPolicy(true);
  }

  final Settings settings;
  private final CloseableHttpClient http;
  private final Map<URI, Long> failedAtMs = new ConcurrentHashMap<>();
  private volatile boolean isClosed;

  RestClient(Settings settings) throws IOException {
    this.settings = settings;
    var pool =
        new PoolingHttpClientConnectionManager(
            RegistryBuilder.<ConnectionSocketFactory>create()
                .register("http", PlainConnectionSocketFactory.getSocketFactory())
                .register("https", new SSLConnectionSocketFactory(settings.sslContext()))
                .build());
    // Each open stream holds a connection, so a limit could deadlock a reader of many files.
    pool.setMaxTotal(Integer.MAX_VALUE);
    pool.setDefaultMaxPerRoute(Integer.MAX_VALUE);
    pool.setValidateAfterInactivity(100);
    http =
        HttpClients.custom()
            .setConnectionManager(pool)
            // Shorter than the idle timeouts of gateways and load balancers.
            .setKeepAliveStrategy((response, context) -> 30_000)
            .disableAutomaticRetries()
            .disableRedirectHandling()
            .disableContentCompression()
            .disableCookieManagement()
            .build();
  }

  /** Returns the JSON response, which is empty if there is no body. */
  JsonObject call(Request request) throws IOException {
    return send(request, RestClient::jsonOf);
  }

  /** Returns a successful response, which the caller reads and closes. */
  CloseableHttpResponse open(Request request) throws IOException {
    return send(request, response -> response);
  }

  private interface Decoder<T> {
    T decode(CloseableHttpResponse response) throws IOException;
  }

  private <T> T send(Request request, Decoder<T> decoder) throws IOException {
    var backoff = new Backoff(settings.retryTimeoutMs);
    while (true) {
      URI gateway = choose(request);
      try {
        return attempt(request, gateway, decoder);
      } catch (WeirException e) {
        if (e.code.equals("Unavailable")) {
          failedAtMs.put(gateway, Time.monotonicNow());
        }
        boolean mayRetry = e.isTransient() && (!e.isOutcomeUnknown || request.prepareRepeat());
        if (!mayRetry || !backoff.pause()) {
          throw e.toHadoop(request);
        }
      }
    }
  }

  /** Returns the first healthy gateway, or else the one whose failure is oldest. */
  private URI choose(Request request) {
    long expiredMs = Time.monotonicNow() - AVOID_MS;
    failedAtMs.values().removeIf(atMs -> atMs < expiredMs);
    List<URI> gateways = new ArrayList<>(request.preferredGateways());
    gateways.addAll(settings.endpoints);
    return Collections.min(
        gateways, Comparator.comparing(each -> failedAtMs.getOrDefault(each, Long.MIN_VALUE)));
  }

  private <T> T attempt(Request request, URI gateway, Decoder<T> decoder) throws IOException {
    if (isClosed) {
      throw new IOException(request.subject + ": the file system is closed");
    }
    HttpUriRequest message = request.toHttp(gateway, settings.token());
    var context = HttpClientContext.create();
    int timeoutMs = (int) Math.min(settings.timeoutMs + request.uploadMs(), Integer.MAX_VALUE);
    var timeouts = RequestConfig.custom().setConnectTimeout(CONNECT_TIMEOUT_MS);
    context.setRequestConfig(timeouts.setSocketTimeout(timeoutMs).build());
    var timer = WATCHDOG.schedule(message::abort, timeoutMs, TimeUnit.MILLISECONDS);
    WeirException problem;
    try {
      CloseableHttpResponse response = http.execute(message, context);
      if (response.getStatusLine().getStatusCode() < 300) {
        return decoder.decode(response);
      }
      problem = problemOf(response, gateway);
    } catch (IOException e) {
      String reason = "Cannot reach the gateway " + gateway + ": " + e;
      if (e.getCause() instanceof CertificateException && settings.endpoints.contains(gateway)) {
        String hint = "use a current file from weir cert issue client, or set fs.weir.ca.file";
        throw new IOException(reason + ". Hint: " + hint, e);
      }
      // HttpClient sets this attribute once it has a connection and begins to send.
      boolean wasSent = context.getAttribute(HttpClientContext.HTTP_REQ_SENT) != null;
      problem = new WeirException("Unavailable", reason, wasSent, e);
    } finally {
      timer.cancel(false);
    }
    throw problem;
  }

  private static WeirException problemOf(CloseableHttpResponse response, URI gateway)
      throws IOException {
    var type = response.getFirstHeader("Content-Type");
    if (type == null || !type.getValue().startsWith("application/problem+json")) {
      // The answer is from a proxy or another service. Its 404 does not mean a missing file.
      response.close();
      var status = response.getStatusLine();
      String code = status.getStatusCode() >= 500 ? "Unavailable" : "ProtocolError";
      return new WeirException(code, gateway + " answered " + status, true, null);
    }
    JsonObject body = jsonOf(response);
    boolean isUnknown = !body.get("outcome").getAsString().equals("notApplied");
    String code = body.get("code").getAsString();
    return new WeirException(code, body.get("detail").getAsString(), isUnknown, null);
  }

  private static JsonObject jsonOf(CloseableHttpResponse response) throws IOException {
    try (response) {
      HttpEntity body = response.getEntity();
      String text = body == null ? "{}" : EntityUtils.toString(body, StandardCharsets.UTF_8);
      return JSON.fromJson(text, JsonObject.class);
    } catch (JsonParseException e) {
      throw new IOException("The response is not a JSON object", e);
    }
  }

  @Override
  public void close() throws IOException {
    isClosed = true;
    http.close();
  }
}
