package io.weir.hadoop;

import com.google.gson.JsonParseException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Base64;
import java.util.Collections;
import java.util.List;
import org.apache.commons.codec.digest.DigestUtils;
import org.apache.hadoop.conf.Configuration;

/** The file that {@code weir cert issue client} writes. Follows src/lib/config/access.ts. */
final class UserConfig {
  /** Spark and Hadoop hide the values of properties whose names end in "secret". */
  private static final String CONTENT_KEY = "fs.weir.config.secret";

  private static final class Content {
    String clusterName;
    Access access;
  }

  private static final class Access {
    List<String> endpoints;
    String ca;
    String token;
  }

  /** A local path, or the name of the property. */
  final String source;

  private final boolean isFile;
  private final Content content;

  private UserConfig(String source, boolean isFile, String text) throws IOException {
    this.source = source;
    this.isFile = isFile;
    content = parse(text);
  }

  /** Returns the configuration that the properties contain or name, or null. */
  static UserConfig namedIn(Configuration conf) throws IOException {
    char[] encoded = conf.getPassword(CONTENT_KEY);
    if (encoded == null) {
      return ofFile(conf.getTrimmed("fs.weir.config.file"));
    }
    try {
      byte[] text = Base64.getDecoder().decode(new String(encoded).replaceAll("\\s", ""));
      return new UserConfig(CONTENT_KEY, false, UserText.decode(text, CONTENT_KEY));
    } catch (IllegalArgumentException e) {
      throw new IOException("Cannot use the property " + CONTENT_KEY + ": expected Base64");
    }
  }

  /** Returns the file that $WEIR_CONFIG names, or the one in the default location, or null. */
  static UserConfig ofThisUser() throws IOException {
    String named = System.getenv("WEIR_CONFIG");
    if (named != null && !named.isEmpty()) {
      return ofFile(named);
    }
    Path file = xdgDirectory("XDG_CONFIG_HOME", ".config").resolve("weir/weir.yaml");
    return Files.exists(file) ? ofFile(file.toString()) : null;
  }

  private static UserConfig ofFile(String file) throws IOException {
    return file == null ? null : new UserConfig(file, true, UserText.read(file));
  }

  /** Returns the gateways' URLs, separated by commas. */
  String endpoints() {
    return String.join(",", content.access.endpoints);
  }

  /** Returns the cluster's CAs as PEM text. */
  String ca() {
    return content.access.ca;
  }

  /** Returns the current token of the file or of {@code weir login}, or null. */
  String token() throws IOException {
    if (!isFile) {
      return content.access.token;
    }
    Access current = parse(UserText.read(source)).access;
    // The user may have switched to another cluster, whose token must not go to this one.
    if (Collections.disjoint(current.endpoints, content.access.endpoints)) {
      current = content.access;
    }
    return current.token != null ? current.token : loginToken();
  }

  /** Follows src/security/login-file.ts. */
  private String loginToken() throws IOException {
    String digest = DigestUtils.sha256Hex(Paths.get(source).toRealPath().toString());
    Path logins = xdgDirectory("XDG_STATE_HOME", ".local/state").resolve("weir/logins");
    String file = logins.resolve(content.clusterName + "-" + digest.substring(0, 16)).toString();
    boolean isForTheseGateways =
        Files.exists(Paths.get(file + ".gateway"))
            && UserText.read(file + ".gateway").equals(endpoints());
    return isForTheseGateways ? UserText.read(file).trim() : null;
  }

  private Content parse(String text) throws IOException {
    Content parsed;
    try {
      parsed = RestClient.JSON.fromJson(text, Content.class);
    } catch (JsonParseException e) {
      parsed = null; // The parser's message may quote a secret.
    }
    Access access = parsed == null ? null : parsed.access;
    if (access == null || access.endpoints == null || access.ca == null) {
      throw new IOException(
          "Cannot use \"" + source + "\": expected a file from weir cert issue client");
    }
    return parsed;
  }

  private static Path xdgDirectory(String variable, String belowHome) {
    String given = System.getenv().getOrDefault(variable, "");
    String home = System.getenv().getOrDefault("HOME", System.getProperty("user.home"));
    return given.startsWith("/") ? Paths.get(given) : Paths.get(home, belowHome);
  }
}
