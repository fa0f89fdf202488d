import static org.junit.jupiter.api.Assertions.*;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import java.io.IOException;
import java.io.PrintWriter;
import java.net.HttpURLConnection;
import java.net.URI;
import java.util.*;
import java.util.concurrent.Callable;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.*;
import org.apache.hadoop.mapreduce.TaskAttemptID;
import org.apache.hadoop.mapreduce.lib.output.PathOutputCommitterFactory;
import org.apache.hadoop.mapreduce.task.TaskAttemptContextImpl;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;

/** Tests the mounts that routes.test.ts makes. The arguments are Hadoop properties. */
public class Routes {
  static final String BUCKET = System.getenv("BUCKET");
  static final String ROUTED = "fs.s3a.impl=io.weir.hadoop.WeirS3AFileSystem";
  static final String NO_KEY = "fs.s3a.secret.key=wrong";
  static final Configuration BASE = new Configuration();

  static FileSystem direct;
  static FileSystem routed;
  /** Has no valid S3 key, so a call that succeeds went through Weir. */
  static FileSystem keyless;

  public static void main(String[] properties) throws IOException {
    apply(BASE, properties);
    direct = connect(BUCKET);
    routed = connect(BUCKET, ROUTED);
    keyless = connect(BUCKET, ROUTED, NO_KEY);
    var request = LauncherDiscoveryRequestBuilder.request().selectors(selectClass(Routes.class));
    var listener = new SummaryGeneratingListener();
    LauncherFactory.create().execute(request.build(), listener);
    var summary = listener.getSummary();
    var out = new PrintWriter(System.out);
    summary.printFailuresTo(out);
    summary.printTo(out);
    System.exit(summary.getTestsSucceededCount() > 0 && summary.getTotalFailureCount() == 0 ? 0 : 1);
  }

  @Test
  public void givesTheResultsOfS3AAndLeavesTheSameBucketAfterEachCall() throws Exception {
    String script =
        "write a/b/f,write a/b/f,create a/b/f,write a,create a/t=1:2+%41\u00e9,read a/b/f,read a,"
            + "read no,list a,list a/b/f,list no,glob a/*/f,size a,mkdirs e/e,mkdirs a/b/f,"
            + "rename a/b/f e,list a,rename no x,rename a a/b/c,rename a e,rename a e/f,"
            + "rename e/f e/f,rename a e/e,rename e/f new/f,list e/e,delete e,purge e,purge e,"
            + "delete new/f,list new,delete new";
    for (String step : script.split(",")) {
      assertEquals(outcome(direct, "/plain/", step), outcome(keyless, "/rw/same/", step), step);
      assertEquals(tree(direct, "/plain"), tree(direct, "/rw/same"), step);
    }
  }

  static String outcome(FileSystem fs, String root, String step) throws Exception {
    String[] words = step.split(" ");
    Path path = at(root + words[1]);
    Map<String, Callable<Object>> calls =
        Map.of(
            "write", () -> write(fs, root + words[1], "text"),
            "create", () -> { fs.create(path, false).close(); return true; },
            "read", () -> read(fs, root + words[1]),
            "list", () -> new TreeSet<>(List.of(FileUtil.stat2Paths(fs.listStatus(path)))),
            "glob", () -> List.of(FileUtil.stat2Paths(fs.globStatus(path))),
            "size", () -> fs.getContentSummary(path).getLength(),
            "mkdirs", () -> fs.mkdirs(path),
            "rename", () -> fs.rename(path, at(root + words[2])),
            "delete", () -> fs.delete(path, false),
            "purge", () -> fs.delete(path, true));
    try {
      return calls.get(words[0]).call().toString().replace(root, "/");
    } catch (IOException e) {
      return e.getClass().getName();
    }
  }

  @Test
  public void replacesAFileOnlyAtClose() throws IOException {
    write(direct, "/rw/atomic", "old");
    try (var out = keyless.create(at("/rw/atomic"))) {
      out.writeBytes("new");
      out.hsync();
      assertEquals("old", read(keyless, "/rw/atomic"));
    }
    try (var out = keyless.createFile(at("/rw/atomic")).build()) {
      out.writeBytes("aborted");
      out.abort();
    }
    assertEquals("new", read(direct, "/rw/atomic"));
  }

  @Test
  public void seesOutsideChangesAtOnce() throws IOException {
    write(direct, "/rw/out/a", "1");
    assertEquals(List.of("/a"), tree(keyless, "/rw/out"));
    assertEquals("1", read(keyless, "/rw/out/a"));
    assertFalse(keyless.exists(at("/rw/out/p/b")));
    write(direct, "/rw/out/a", "2");
    write(direct, "/rw/out/p/b", "3");
    assertEquals("23", read(keyless, "/rw/out/a") + read(keyless, "/rw/out/p/b"));
    direct.delete(at("/rw/out/a"), false);
    assertEquals(List.of("/p/b"), tree(keyless, "/rw/out"));
    write(direct, "/rw/out/p/unseen", "4");
    assertTrue(keyless.delete(at("/rw/out"), true));
    assertFalse(direct.exists(at("/rw/out")));
  }

  @Test
  public void spansTheBoundaryOfAPrefixMount() throws IOException {
    assertRefused("403", () -> write(keyless, "/span/inn/a", "a"));
    write(routed, "/span/inn/a", "a");
    write(keyless, "/span/in/b", "b");
    assertEquals(List.of("/in/b", "/inn/a"), tree(routed, "/span"));
    assertTrue(routed.rename(at("/span"), at("/moved")));
    assertEquals(List.of("/in/b", "/inn/a"), tree(direct, "/moved"));
    assertEquals(List.of(), tree(routed, "/span"));
    assertTrue(routed.rename(at("/moved/inn"), at("/span/in")));
    assertEquals("a", read(direct, "/span/in/a"));
    assertTrue(routed.delete(at("/span"), true));
    assertFalse(direct.exists(at("/span/in/a")));
  }

  @Test
  public void keepsATreePrivateThatMovesToAnotherMount() throws IOException {
    assertTrue(routed.rename(at("/own/closed"), at("/rw/closed")));
    for (var each : Map.of("/rw/closed", "0700", "/rw/closed/f", "0600").entrySet()) {
      String route = "/api/v1/files/stat?path=" + each.getKey();
      var stat = URI.create(System.getenv("WEIR_ENDPOINT") + route).toURL().openConnection();
      stat.setRequestProperty("Authorization", "Bearer " + System.getenv("ADMIN_TOKEN"));
      String info = new String(stat.getInputStream().readAllBytes());
      assertTrue(info.contains("\"mode\":\"" + each.getValue()), info);
    }
    assertTrue(routed.delete(at("/rw/closed"), true));
  }

  @Test
  public void refusesToChangeAReadOnlyMount() throws IOException {
    assertEquals("old", read(keyless, "/frozen/ro/file"));
    write(routed, "/frozen/a", "a");
    assertRefused("read-only", () -> write(routed, "/frozen/ro/new", ""));
    assertRefused("read-only", () -> routed.rename(at("/frozen/ro/file"), at("/frozen/b")));
    assertRefused("read-only", () -> routed.delete(at("/frozen"), true));
    assertEquals(List.of("/a", "/ro/file"), tree(direct, "/frozen"));
  }

  @Test
  public void ignoresAMountThatTheUserCannotSee() throws IOException {
    assertRefused("403", () -> read(keyless, "/private/file"));
    assertEquals("old", read(routed, "/private/file"));
  }

  @Test
  public void ignoresABucketOfTheSameNameAtAnotherEndpoint() throws IOException {
    String endpoint = BASE.get("fs.s3a.endpoint");
    String other = "fs.s3a.endpoint=" + endpoint.replace("127.0.0.1", "localhost");
    assertRefused("403", () -> read(connect(BUCKET, ROUTED, NO_KEY, other), "/frozen/ro/file"));
    String alias = "fs.s3a.weir.mount.endpoint=" + endpoint + "/";
    assertEquals("old", read(connect(BUCKET, ROUTED, NO_KEY, other, alias), "/frozen/ro/file"));
  }

  @Test
  public void failsWhileWeirIsUnreachable() throws IOException {
    String dead = "fs.weir.endpoint=http://127.0.0.1:1";
    var fs = connect(BUCKET, ROUTED, dead, "fs.weir.retry.timeout=0");
    String bypass = "fs.s3a.bucket." + BUCKET + ".weir.enabled=false";
    assertRefused(bypass, () -> write(fs, "/rw/split", ""));
    assertFalse(connect(BUCKET, ROUTED, dead, bypass).exists(at("/rw/split")));
  }

  @Test
  public void neverWritesToOtherStorage() throws IOException {
    assertRefused("not on mount", () -> write(routed, "/rw/nest/disk/file", ""));
    assertRefused("other storage", () -> routed.delete(at("/rw/nest"), true));
    var out = routed.create(at("/leaving/file"));
    var url = URI.create(System.getenv("WEIR_ENDPOINT") + "/api/v1/mounts?path=/leaving").toURL();
    var unmount = (HttpURLConnection) url.openConnection();
    unmount.setRequestMethod("DELETE");
    unmount.setRequestProperty("Authorization", "Bearer " + System.getenv("ADMIN_TOKEN"));
    assertEquals(200, unmount.getResponseCode());
    assertRefused("mount", out::close);
    write(routed, "/leaving/file", "direct");
    assertEquals("direct", read(direct, "/leaving/file"));
  }

  @Test
  public void neverDropsTheRequestedEncryption() throws IOException {
    var fs = connect(BUCKET, ROUTED, "fs.s3a.encryption.algorithm=SSE-KMS");
    assertRefused("encrypts differently", () -> write(fs, "/rw/secret", ""));
  }

  @Test
  public void allowsS3ACommittersOnlyOutsideMounts() throws IOException {
    createCommitter("file", "/rw/job");
    for (String name : List.of("magic", "directory", "partitioned")) {
      createCommitter(name, "/job");
      assertRefused("fs.s3a.committer.name", () -> createCommitter(name, "/rw/job"));
      assertRefused("fs.s3a.committer.name", () -> createCommitter(name, "/frozen"));
    }
  }

  static void createCommitter(String name, String path) throws IOException {
    var conf = apply(new Configuration(BASE), ROUTED, "fs.s3a.committer.name=" + name);
    var task = new TaskAttemptContextImpl(conf, TaskAttemptID.forName("attempt_1_1_m_1_0"));
    PathOutputCommitterFactory.createCommitter(direct.makeQualified(at(path)), task);
  }

  @Test
  public void servesAWholeBucketThroughFileContext() throws Exception {
    String adapter = "fs.AbstractFileSystem.s3a.impl=io.weir.hadoop.WeirS3A";
    var conf = apply(new Configuration(BASE), adapter, NO_KEY);
    String root = "s3a://" + BUCKET + "-whole";
    var context = FileContext.getFileContext(URI.create(root), conf);
    for (String text : List.of("1", "2")) {
      try (var out = context.create(at("/temp"), EnumSet.of(CreateFlag.CREATE))) {
        out.writeBytes(text);
      }
      context.rename(at("/temp"), at("/file"), Options.Rename.OVERWRITE);
    }
    assertEquals("2", read(connect(BUCKET + "-whole"), "/file"));
    assertEquals(at(root + "/file"), context.listStatus(at("/")).next().getPath());
    try (var in = context.openFile(at("/file")).build().get()) {
      assertEquals('2', in.read());
    }
  }

  static void assertRefused(String reason, Executable call) {
    IOException error = assertThrows(IOException.class, call);
    if (!error.getMessage().contains(reason)) {
      throw new AssertionError("Expected an error with \"" + reason + "\"", error);
    }
  }

  static Configuration apply(Configuration conf, String... properties) {
    for (String property : properties) {
      conf.set(property.split("=")[0], property.split("=", 2)[1]);
    }
    return conf;
  }

  static FileSystem connect(String bucket, String... properties) throws IOException {
    var conf = apply(new Configuration(BASE), properties);
    return FileSystem.newInstance(URI.create("s3a://" + bucket), conf);
  }

  static Path at(String path) {
    return new Path(path);
  }

  static boolean write(FileSystem fs, String path, String text) throws IOException {
    try (var out = fs.create(at(path))) {
      out.writeBytes(text);
    }
    return true;
  }

  static String read(FileSystem fs, String path) throws IOException {
    try (var in = fs.open(at(path))) {
      return new String(in.readAllBytes());
    }
  }

  /** Returns the sorted relative paths of all files below a directory. */
  static List<String> tree(FileSystem fs, String root) throws IOException {
    List<String> paths = new ArrayList<>();
    for (var files = fs.listFiles(at(root), true); files.hasNext(); ) {
      paths.add(files.next().getPath().toString().replace(fs.getUri() + root, ""));
    }
    Collections.sort(paths);
    return paths;
  }
}
