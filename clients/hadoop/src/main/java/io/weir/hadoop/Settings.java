package io.weir.hadoop;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLContext;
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

  private final String token;
  private final String tokenFile;
  private final String caFile;

  Settings(Configuration conf) throws IOException {
    String urls = conf.getTrimmed("fs.weir.endpoint", System.getenv("WEIR_ENDPOINT"));
    for (String url : StringUtils.getTrimmedStrings(urls)) {
      require(url.matches("https?://[^/\\s]\\S*"), "endpoint", "URLs such as https://host:19999");
      endpoints.add(URI.create(url.replaceAll("/+$", "")));
    }
    require(!endpoints.isEmpty(), "endpoint", "a gateway's URL. Hint: weir status shows it");

    // A credential store in Weir could not be opened without the token.
    char[] secret =
        ProviderUtils.excludeIncompatibleCredentialProviders(conf, WeirFileSystem.class)
            .getPassword("fs.weir.token");
    String file = conf.getTrimmed("fs.weir.token.file");
    if (secret == null && file == null) {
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
    return tokenFile == null ? null : new String(read(tokenFile), StandardCharsets.UTF_8).trim();
  }

  /** Returns a context that trusts the configured CAs, or else those of the JVM. */
  SSLContext sslContext() throws IOException {
    if (caFile == null) {
      return SSLContexts.createSystemDefault();
    }
    try {
      KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
      store.load(null, null);
      var pem = new ByteArrayInputStream(read(caFile));
      for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(pem)) {
        store.setCertificateEntry("ca-" + store.size(), certificate);
      }
      return SSLContexts.custom().loadTrustMaterial(store, null).build();
    } catch (GeneralSecurityException e) {
      throw new IOException("Cannot use \"" + caFile + "\": expected PEM certificates", e);
    }
  }

  private static byte[] read(String file) throws IOException {
    try {
      return Files.readAllBytes(Paths.get(file));
    } catch (IOException e) {
      throw new IOException("Cannot read Weir's credentials from the local file " + file, e);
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
