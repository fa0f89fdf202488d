package io.weir.hadoop;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.Random;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.io.IOUtils;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.UserGroupInformation;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Tests faults, concurrent writers and other behaviour that Hadoop's contract leaves open. */
public class WeirFileSystemTest {
  private static final int MIB = 1 << 20;

  private final Configuration conf = new Configuration();
  private final Path directory = new Path("weir:///" + UUID.randomUUID());
  private final Path file = new Path(directory, "file");
  private final Path other = new Path(directory, "other");
  private final byte[] data = new byte[9 * MIB + 17];
  private FaultyProxy proxy;
  private FileSystem fs;

  @BeforeEach
  public void connect() throws IOException {
    WeirContract.requireDisposableCluster();
    new Random(1).nextBytes(data);
    proxy = new FaultyProxy(URI.create(System.getenv("WEIR_ENDPOINT")));
    // Nothing listens at the first address.
    conf.set("fs.weir.endpoint", "http://127.0.0.1:1," + proxy.url());
    conf.set("fs.weir.locality.enabled", "false");
    conf.set("fs.weir.write.buffer.size", "4m");
    conf.set("fs.weir.list.page.size", "2");
    fs = FileSystem.newInstance(directory.toUri(), conf);
  }

  @AfterEach
  public void disconnect() {
    IOUtils.closeStreams(fs, proxy);
  }

  @Test
  public void resumesBrokenTransfersWithoutLossOrDuplicates() throws IOException {
    try (var out = fs.create(file)) {
      proxy.requestBytesLeft.set(3 * MIB);
      out.write(data);
      proxy.dropResponseTo("POST");
    }
    proxy.responseBytesLeft.set(MIB);
    assertArrayEquals(data, read(file));
    try (var in = fs.open(file)) {
      proxy.responseBytesLeft.set(MIB);
      byte[] part = new byte[2 * MIB];
      in.readFully(5, part);
      assertArrayEquals(Arrays.copyOfRange(data, 5, 5 + part.length), part);
    }
    assertEquals(4, proxy.cuts.get());
  }

  @Test
  public void neverReportsAChangeWithALostResponseAsRefused() throws IOException {
    fs.mkdirs(directory);
    proxy.dropResponseTo("PUT");
    assertTrue(assertThrows(WeirException.class, () -> fs.create(file, false)).isOutcomeUnknown);
    proxy.dropResponseTo("POST");
    assertTrue(fs.rename(file, other));
    proxy.dropResponseTo("DELETE");
    assertTrue(fs.delete(other, false));
    assertEquals(3, proxy.cuts.get());
  }

  @Test
  public void failsTheSecondOfTwoAppenders() throws IOException {
    write(file, new byte[] {1});
    var late = fs.append(file);
    try (var early = fs.append(file)) {
      early.write(2);
    }
    late.write(2);
    assertThrows(WeirException.class, late::hflush);
    assertThrows(IOException.class, late::close);
    assertArrayEquals(new byte[] {1, 2}, read(file));
  }

  @Test
  public void failsTheStreamsOfAReplacedFile() throws IOException {
    write(file, data);
    var out = fs.append(file);
    try (var in = fs.open(file)) {
      write(file, data);
      assertEquals("VersionConflict", assertThrows(WeirException.class, in::read).code);
    }
    out.write(1);
    assertThrows(FileNotFoundException.class, out::close);
  }

  @Test
  public void keepsReadingARenamedFile() throws IOException {
    write(file, data);
    try (var in = fs.open(file)) {
      assertTrue(fs.rename(file, other));
      assertArrayEquals(data, in.readAllBytes());
      write(file, new byte[] {1});
      in.seek(0);
      assertArrayEquals(data, in.readAllBytes());
    }
  }

  @Test
  public void keepsReadingAFileThatIsAppendedTo() throws IOException {
    write(file, data);
    try (var in = fs.open(file); var out = fs.append(file)) {
      assertEquals(data[0], in.readByte());
      out.write(1);
      out.hflush();
      assertArrayEquals(Arrays.copyOfRange(data, 1, data.length), in.readAllBytes());
      assertTrue(fs.rename(file, other));
      out.write(2);
      out.hsync();
      in.seek(0);
      assertArrayEquals(data, in.readAllBytes());
    }
  }

  @Test
  public void locatesEveryByteOfACachedFile() throws IOException {
    write(file, data);
    long end = 0;
    for (BlockLocation block : fs.getFileBlockLocations(file, 0, Long.MAX_VALUE)) {
      assertEquals(end, block.getOffset());
      assertArrayEquals(new String[] {System.getProperty("weir.worker.host")}, block.getHosts());
      end += block.getLength();
    }
    assertEquals(data.length, end);
  }

  @Test
  public void listsAndMovesUnusualNames() throws IOException {
    Path odd = new Path(directory + "/t=12:30 a+b%41&é?#");
    write(odd, new byte[] {1});
    assertEquals(odd, fs.listStatus(directory)[0].getPath());
    fs.mkdirs(other);
    assertTrue(fs.rename(odd, other));
    assertArrayEquals(new byte[] {1}, read(new Path(other + "/" + odd.getName())));
  }

  @Test
  public void listsSeveralPages() throws IOException {
    for (int i = 0; i < 5; i++) {
      fs.mkdirs(new Path(directory, "d" + i));
    }
    assertEquals(5, fs.listStatus(directory).length);
    assertTrue(fs.delete(directory, true));
  }

  @Test
  public void writesAReadOnlyFileOnce() throws IOException {
    try (var out = fs.createFile(file).recursive().permission(new FsPermission("444")).build()) {
      out.write(1);
    }
    String user = UserGroupInformation.getCurrentUser().getShortUserName();
    assertEquals(user, fs.getFileStatus(file).getOwner());
    fs.access(file, FsAction.READ);
    assertThrows(AccessControlException.class, () -> fs.access(file, FsAction.WRITE));
    assertThrows(AccessControlException.class, () -> fs.create(file));
  }

  @Test
  public void appendsAndReplacesThroughFileContext() throws IOException {
    FileContext context = FileContext.getFileContext(directory.toUri(), conf);
    write(other, new byte[] {9});
    for (int value = 1; value <= 2; value++) {
      try (var out = context.create(file, EnumSet.of(CreateFlag.CREATE, CreateFlag.APPEND))) {
        out.write(value);
      }
    }
    assertThrows(FileAlreadyExistsException.class, () -> context.rename(file, other));
    context.rename(file, other, Options.Rename.OVERWRITE);
    assertArrayEquals(new byte[] {1, 2}, read(other));
  }

  @Test
  public void readsCredentialsWithAByteOrderMarkButOnlyInUtf8() throws IOException {
    assertEquals("a", UserText.decode("\uFEFFa".getBytes("UTF-8"), "token"));
    assertThrows(IOException.class, () -> UserText.decode("a".getBytes("UTF-16"), "token"));
  }

  @Test
  public void refusesAWrongTokenAndAHostInThePath() throws IOException {
    assertThrows(IOException.class, () -> new Path("weir://host/a").getFileSystem(conf));
    conf.set("fs.weir.token", "wrong");
    try (var stranger = FileSystem.newInstance(directory.toUri(), conf)) {
      assertThrows(AccessControlException.class, () -> stranger.exists(file));
    }
  }

  private void write(Path path, byte[] content) throws IOException {
    try (var out = fs.create(path)) {
      out.write(content);
    }
  }

  private byte[] read(Path path) throws IOException {
    try (var in = fs.open(path)) {
      return in.readAllBytes();
    }
  }
}
