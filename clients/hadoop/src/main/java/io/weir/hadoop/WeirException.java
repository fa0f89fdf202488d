package io.weir.hadoop;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.util.List;
import java.util.Set;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.security.AccessControlException;

/**
 * A failed call to a gateway. Where Hadoop has an exception class for the failure, that class is
 * thrown with this exception as its cause.
 */
public final class WeirException extends IOException {
  private static final long serialVersionUID = 1L;
  private static final Set<String> TRANSIENT_CODES =
      Set.of(
          "Unavailable", "NotLeader", "DeadlineExceeded", "SessionExpired", "LeaseLost",
          "LeaseConflict", "Locked");

  /** Weir's error code, such as {@code QuotaExceeded}. */
  public final String code;
  /** Whether the change may have taken effect. */
  public final boolean isOutcomeUnknown;

  WeirException(String code, String message, boolean isOutcomeUnknown, Throwable cause) {
    super(message, cause);
    this.code = code;
    this.isOutcomeUnknown = isOutcomeUnknown;
  }

  static boolean hasCode(IOException error, String... codes) {
    Throwable own = error instanceof WeirException ? error : error.getCause();
    return own instanceof WeirException weir && List.of(codes).contains(weir.code);
  }

  boolean isTransient() {
    return TRANSIENT_CODES.contains(code);
  }

  /** Returns the exception that Hadoop's specification requires. */
  IOException toHadoop(Request request) {
    String message = request.subject + ": " + getMessage();
    boolean isRead = request.method.equals("GET");
    IOException error =
        switch (code) {
          case "NotFound" -> new FileNotFoundException(message);
          case "NotDirectory" ->
              isRead
                  ? new FileNotFoundException(message)
                  : new ParentNotDirectoryException(message);
          case "AlreadyExists", "IsDirectory" ->
              isRead ? new FileNotFoundException(message) : new FileAlreadyExistsException(message);
          case "Unauthenticated" -> new AccessControlException(message + " (see fs.weir.token)");
          case "PermissionDenied", "NotPermitted", "ReadOnly" ->
              new AccessControlException(message);
          default -> null;
        };
    if (error == null) {
      return new WeirException(code, message, isOutcomeUnknown, getCause());
    }
    error.initCause(this);
    return error;
  }
}
