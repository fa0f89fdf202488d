package io.weir.hadoop;

import com.google.gson.JsonObject;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.util.Time;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Finds the mounts of one bucket among those that the user can see. Without an answer from Weir no
 * route is known, so all methods fail. Paths must be qualified. Thread-safe.
 */
final class BucketMounts {
  private static final Logger LOG = LoggerFactory.getLogger(BucketMounts.class);
  private static final long REFRESH_MS = 10_000;

  private final RestClient client;
  private final String bucket;
  private final String store;
  private List<Mount> all;
  private long listedAtMs;
  private boolean hasWarned;

  BucketMounts(RestClient client, String bucket, Configuration conf) {
    this.client = client;
    this.bucket = bucket;
    String endpoint = conf.getTrimmed("fs.s3a.endpoint", "");
    store =
        storeOf(
            conf.getTrimmed("fs.s3a.weir.mount.endpoint", endpoint),
            conf.getTrimmed("fs.s3a.endpoint.region", ""));
  }

  /** Returns the mount with the longest prefix of the path, preferably writable, or null. */
  Mount covering(Path path) throws IOException {
    return mounts().stream()
        .filter(mount -> mount.prefix != null && keyOf(path).startsWith(mount.prefix))
        .max(
            Comparator.comparing((Mount mount) -> mount.prefix.length())
                .thenComparing(mount -> !mount.isReadOnly))
        .orElse(null);
  }

  /** Returns the mounted prefixes that are strictly below the path. */
  List<Path> prefixesBelow(Path path) throws IOException {
    List<Path> found = new ArrayList<>();
    for (Mount mount : mounts()) {
      if (mount.prefix != null && isBelow(mount.prefix, keyOf(path))) {
        found.add(new Path(path, mount.prefix));
      }
    }
    return found;
  }

  /** Returns whether any storage is mounted strictly below a weir:// path. */
  boolean hasNestedMount(Path weirPath) throws IOException {
    return mounts().stream().anyMatch(mount -> isBelow(mount.point, keyOf(weirPath)));
  }

  synchronized void expire() {
    all = null;
  }

  /** Returns the path within its file system, with a slash at each end. */
  static String keyOf(Path path) {
    return withSlashes(path.toUri().getPath());
  }

  private static String withSlashes(String path) {
    return ("/" + path + "/").replaceAll("/+", "/");
  }

  private static boolean isBelow(String key, String ancestor) {
    return key.startsWith(ancestor) && !key.equals(ancestor);
  }

  private List<Mount> mounts() throws IOException {
    synchronized (this) {
      if (all != null && Time.monotonicNow() - listedAtMs < REFRESH_MS) {
        return all;
      }
    }
    // No lock is held here, or threads would wait out an outage one after another.
    String subject =
        String.format(
            "Cannot ask Weir whether s3a://%s is mounted (%s bypasses Weir)",
            bucket, "fs.s3a.bucket." + bucket + ".weir.enabled=false");
    JsonObject response = client.call(new Request("GET", "/mounts", subject));
    synchronized (this) {
      all = new ArrayList<>();
      response.getAsJsonArray("mounts").forEach(each -> all.add(new Mount(each.getAsJsonObject())));
      listedAtMs = Time.monotonicNow();
      return all;
    }
  }

  /** Names the scope in which bucket names are unique: a server, or a partition of AWS. */
  private static String storeOf(String endpoint, String region) {
    String host = endpoint.toLowerCase(Locale.ROOT).replaceAll("^https?://|(:80|:443)?/*$", "");
    // Load balancers for other S3 servers also have names in Amazon's domain.
    boolean isAws =
        host.matches("(.+\\.)?s3([.-].+)?\\.amazonaws\\.com(\\.cn)?") && !host.contains(".elb.");
    if (!host.isEmpty() && !isAws) {
      return host;
    }
    if (host.endsWith(".cn") || region.startsWith("cn-")) {
      return "AWS China";
    }
    return (host + region).contains("us-gov-") ? "AWS GovCloud" : "AWS";
  }

  /** A Mount of the REST API. */
  final class Mount {
    final long id;
    /** The path in Weir, with a slash at each end. */
    final String point;
    /** The mounted keys, with a slash at each end. Null if this is a mount of other storage. */
    final String prefix;

    final boolean isReadOnly;
    final boolean isDataSet;
    private final JsonObject options;

    private Mount(JsonObject info) {
      id = info.get("id").getAsLong();
      point = withSlashes(info.get("path").getAsString());
      isDataSet = info.get("immutable").getAsBoolean();
      isReadOnly = isDataSet || info.get("readOnly").getAsBoolean();
      options = info.getAsJsonObject("options");
      String uri = info.get("uri").getAsString() + "/";
      String root = "s3://" + bucket + "/";
      // A union, an as-of mount or an old generation shows other files than the bucket has.
      boolean isLive = !info.has("layers") && !info.has("asOf") && !info.has("generationOf");
      boolean isOwn = uri.startsWith(root) && isLive && isOnSameStore();
      prefix = isOwn ? withSlashes(uri.substring(root.length())) : null;
    }

    /** Returns a UFS option, or "". */
    String option(String name) {
      return options.has(name) ? options.get(name).getAsString() : "";
    }

    Path toWeir(Path path) {
      return new Path(WeirFileSystem.SCHEME, null, point + keyOf(path).substring(prefix.length()));
    }

    private boolean isOnSameStore() {
      String own = storeOf(option("endpoint"), option("region"));
      if (!own.equals(store) && !hasWarned) {
        hasWarned = true;
        LOG.warn(
            "Ignoring Weir's mount {}: its bucket {} is at {}, not at {}. If both are one server,"
                + " set fs.s3a.weir.mount.endpoint to the mount's endpoint",
            point, bucket, own, store);
      }
      return own.equals(store);
    }
  }
}
