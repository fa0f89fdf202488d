package io.weir.hadoop;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Collectors;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.net.NetUtils;
import org.apache.hadoop.util.Time;

/** Finds the hosts that cache a file's blocks, and the gateways on those hosts. Thread-safe. */
final class Locality {
  private static final long REFRESH_MS = 60_000;

  private final RestClient client;
  private final String ownHost = ownHostName();
  private Map<String, URI> gatewayByHost;
  private long listedAtMs;

  Locality(RestClient client) {
    this.client = client;
  }

  /** Returns the ranges that overlap the given one, in order. An uncached range has no hosts. */
  List<BlockLocation> locate(Path path, long offset, long length) throws IOException {
    var request = Request.forPath("GET", "/files/locations", path);
    JsonObject layout = client.call(request.query("offset", offset).query("length", length));
    long blockSize = layout.get("blockSizeBytes").getAsLong();
    List<BlockLocation> blocks = new ArrayList<>();
    BlockLocation last = null;
    for (JsonElement element : layout.getAsJsonArray("blocks")) {
      JsonObject extent = element.getAsJsonObject();
      String[] hosts = RestClient.JSON.fromJson(extent.get("hosts"), String[].class);
      Arrays.sort(hosts);
      long from = extent.get("offset").getAsLong();
      long size = extent.get("length").getAsLong();
      // Each append makes an extent, but schedulers expect about one location per block.
      if (last != null
          && last.getLength() + size <= blockSize
          && Arrays.equals(last.getHosts(), hosts)) {
        last.setLength(last.getLength() + size);
      } else {
        last = new BlockLocation(hosts, hosts, from, size);
        blocks.add(last);
      }
    }
    return blocks;
  }

  /** Returns the gateways on these hosts and on this one, best first. */
  List<URI> gatewaysNear(String... holders) throws IOException {
    List<String> hosts = new ArrayList<>(List.of(holders));
    Collections.shuffle(hosts);
    hosts.add(hosts.contains(ownHost) ? 0 : hosts.size(), ownHost);
    return hosts.stream()
        .map(gateways()::get)
        .filter(Objects::nonNull)
        .collect(Collectors.toList());
  }

  /** Returns whether the location of a block can affect the choice of gateway. */
  boolean hasRemoteGateways() throws IOException {
    return gateways().keySet().stream().anyMatch(host -> !host.equals(ownHost));
  }

  private synchronized Map<String, URI> gateways() throws IOException {
    if (!client.settings.usesLocality) {
      return Map.of();
    }
    if (gatewayByHost == null || Time.monotonicNow() - listedAtMs > REFRESH_MS) {
      Map<String, URI> found = new HashMap<>();
      var request = new Request("GET", "/processes", "Cannot list the gateways");
      for (JsonElement element : client.call(request).getAsJsonArray("processes")) {
        JsonObject process = element.getAsJsonObject();
        if (process.get("kind").getAsString().equals("gateway")
            && process.get("isUp").getAsBoolean()) {
          String host = process.get("host").getAsString();
          URI url = URI.create(process.get("address").getAsString());
          if (isUsable(host, url)) {
            found.putIfAbsent(host, url);
          }
        }
      }
      gatewayByHost = found;
      listedAtMs = Time.monotonicNow();
    }
    return gatewayByHost;
  }

  /** Keeps the token from a port that may belong to someone else. */
  private boolean isUsable(String host, URI url) {
    boolean isLoopback = url.getAuthority().matches("(localhost|127\\.[\\d.]+|\\[::1]):\\d+");
    boolean requiresTls = client.settings.endpoints.stream().allMatch(Locality::hasTls);
    return (!isLoopback || host.equals(ownHost)) && (hasTls(url) || !requiresTls);
  }

  private static boolean hasTls(URI url) {
    return url.getScheme().equals("https");
  }

  /** Returns the name that Weir's processes on this host report. It need not resolve. */
  private static String ownHostName() {
    try {
      return Files.readAllLines(Paths.get("/proc/sys/kernel/hostname")).get(0);
    } catch (IOException e) {
      return NetUtils.getLocalHostname();
    }
  }
}
