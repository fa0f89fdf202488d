package io.weir.hadoop;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.security.ProviderUtils;
import org.apache.hadoop.util.StringUtils;
import org.apache.http.ssl.SSLContexts;

/** The {@code fs.weir.*} properties, which docs/guides/hadoop.md describes. */
final class Settings {
  final List<URI> endpoints = new ArrayList<>();
  final int timeoutMs;
  final long retryTimeoutMs;
  final int writeBufferBytes;
  final long blockSizeBytes;
  final int pageEntries;
  final boolean usesLocality;
  /** Null for the path's policy. */
  final String writeType;

  /** Null if only properties and variables apply. */
  private final UserConfig config;

  private final String token;
  private final String tokenFile;
  private final String caFile;

  Settings(Configuration conf) throws IOException {
    // A credential store in Weir could not be opened without the token.
    Configuration secrets =
        ProviderUtils.excludeIncompatibleCredentialProviders(conf, WeirFileSystem.class);
    String urls = conf.getTrimmed("fs.weir.endpoint");
    UserConfig named = UserConfig.namedIn(secrets);
    if (urls == null && named == null) {
      urls = System.getenv("WEIR_ENDPOINT");
    }
    // The token in a file that the job has not named must go only to that file's gateways.
    config = named == null && urls == null ? UserConfig.ofThisUser() : named;
    if (urls == null && config != null) {
      urls = config.endpoints();
    }
    for (String url : StringUtils.getTrimmedStrings(urls)) {
      require(url.matches("https?://[^/\\s]\\S*"), "endpoint", "URLs such as https://host:19999");
      endpoints.add(URI.create(url.replaceAll("/+$", "")));
    }
    require(
        !endpoints.isEmpty(),
        "endpoint",
        "a gateway's URL. Hint: set it, or use a file that weir cert issue client wrote while a"
            + " gateway was running: as ~/.config/weir/weir.yaml or, for executors on other hosts,"
            + " in fs.weir.config.secret");

    char[] secret = secrets.getPassword("fs.weir.token");
    String file = conf.getTrimmed("fs.weir.token.file");
    if (secret == null && file == null && (named == null || named.token() == null)) {
      token = System.getenv("WEIR_TOKEN");
      tokenFile = System.getenv("WEIR_SECURITY_TOKEN_FILE");
    } else {
      token = secret == null ? null : new String(secret);
      tokenFile = file;
    }
    caFile = conf.getTrimmed("fs.weir.ca.file", System.getenv("WEIR_SECURITY_CA_FILE"));

    timeoutMs = positive("timeout", millisecondsOf(conf, "fs.weir.timeout", 300));
    retryTimeoutMs = millisecondsOf(conf, "fs.weir.retry.timeout", 60);
    writeBufferBytes =
        positive("write.buffer.size", conf.getLongBytes("fs.weir.write.buffer.size", 16 << 20));
    blockSizeBytes = positive("block.size", conf.getLongBytes("fs.weir.block.size", 64 << 20));
    pageEntries = conf.getInt("fs.weir.list.page.size", 1000);
    require(pageEntries >= 1 && pageEntries <= 5000, "list.page.size", "1 to 5000");
    usesLocality = conf.getBoolean("fs.weir.locality.enabled", true);
    writeType = conf.getTrimmed("fs.weir.write.type");
  }

  /** Returns the token, or null. Its file is read every time, so that it can be renewed. */
  String token() throws IOException {
    if (token != null) {
      return token.trim();
    }
    if (tokenFile != null) {
      return UserText.read(tokenFile).trim();
    }
    return config == null ? null : config.token();
  }

  /** Returns a context that trusts the CA file, or else the JVM's and the configuration's CAs. */
  SSLContext sslContext() throws IOException {
    if (caFile == null && config == null) {
      return SSLContexts.createSystemDefault();
    }
    try {
      KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
      store.load(null, null);
      String text = caFile == null ? config.ca() : UserText.read(caFile);
      var pem = new ByteArrayInputStream(text.getBytes(StandardCharsets.UTF_8));
      for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(pem)) {
        store.setCertificateEntry("ca-" + store.size(), certificate);
      }
      if (caFile == null) {
        // The gateways may have certificates from a public CA.
        var system = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        system.init((KeyStore) null);
        var manager = (X509TrustManager) system.getTrustManagers()[0];
        for (var certificate : manager.getAcceptedIssuers()) {
          store.setCertificateEntry("ca-" + store.size(), certificate);
        }
      }
      return SSLContexts.custom().loadTrustMaterial(store, null).build();
    } catch (GeneralSecurityException e) {
      String source = caFile == null ? config.source : caFile;
      throw new IOException("Cannot use \"" + source + "\": expected PEM certificates", e);
    }
  }

  private static long millisecondsOf(Configuration conf, String key, long defaultSeconds) {
    return conf.getTimeDuration(key, defaultSeconds, TimeUnit.SECONDS, TimeUnit.MILLISECONDS);
  }

  private static int positive(String key, long value) throws IOException {
    require(value > 0 && value <= 1 << 30, key, "1 to 2^30 bytes or milliseconds");
    return (int) value;
  }

  private static void require(boolean isValid, String key, String expected) throws IOException {
    if (!isValid) {
      throw new IOException("Cannot use the property fs.weir." + key + ": expected " + expected);
    }
  }
}
