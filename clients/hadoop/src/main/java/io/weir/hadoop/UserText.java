package io.weir.hadoop;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Paths;

/** Turns the files that users supply into text. Follows src/lib/user-text.ts. */
final class UserText {
  private UserText() {}

  static String read(String file) throws IOException {
    byte[] bytes;
    try {
      bytes = Files.readAllBytes(Paths.get(file));
    } catch (IOException e) {
      throw new IOException("Cannot read Weir's credentials from the local file " + file, e);
    }
    return decode(bytes, file);
  }

  /** Returns the text without its byte order mark. {@code source} names it in the error. */
  static String decode(byte[] bytes, String source) throws IOException {
    try {
      String text = StandardCharsets.UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString();
      return text.replaceFirst("^\uFEFF", "");
    } catch (CharacterCodingException e) {
      throw new IOException(
          "Cannot read \"" + source + "\": it is not UTF-8 text; save it in that encoding", e);
    }
  }
}
