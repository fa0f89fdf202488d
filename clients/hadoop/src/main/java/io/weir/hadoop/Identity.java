package io.weir.hadoop;

import com.google.gson.JsonObject;
import java.io.IOException;
import java.util.HashSet;
import java.util.Set;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.fs.permission.FsPermission;

/**
 * Translates between Weir's numeric ids and Hadoop's names. The token's user has the name of the
 * Hadoop user, because MapReduce and Hive check that they own their staging directories. All other
 * users and groups are named by their numbers.
 */
final class Identity {
  private final String userName;
  private final long uid;
  private final Set<String> groups = new HashSet<>();
  private final String role;

  Identity(String userName, JsonObject whoami) {
    this.userName = userName;
    uid = whoami.has("uid") ? whoami.get("uid").getAsLong() : -1;
    role = whoami.get("role").getAsString();
    if (whoami.has("gid")) {
      groups.add(whoami.get("gid").getAsString());
    }
    if (whoami.has("groups")) {
      whoami.getAsJsonArray("groups").forEach(group -> groups.add(group.getAsString()));
    }
  }

  String nameOf(long owner) {
    // An insecure cluster has no users.
    return owner == uid || uid < 0 ? userName : Long.toString(owner);
  }

  long uidOf(String name) throws IOException {
    return name.equals(userName) && uid >= 0 ? uid : numberOf(name);
  }

  static long numberOf(String name) throws IOException {
    try {
      return Long.parseLong(name);
    } catch (NumberFormatException e) {
      throw new IOException("Cannot use \"" + name + "\" as owner or group: expected a number", e);
    }
  }

  /** Returns the rights that follow from the role and the permission bits, without ACLs. */
  FsAction rightsOn(FileStatus file) {
    if (role.equals("admin")) {
      return FsAction.ALL;
    }
    FsPermission mode = file.getPermission();
    FsAction rights = mode.getOtherAction();
    if (file.getOwner().equals(userName)) {
      rights = mode.getUserAction();
    } else if (groups.contains(file.getGroup())) {
      rights = mode.getGroupAction();
    }
    return role.equals("read-only") ? rights.and(FsAction.READ_EXECUTE) : rights;
  }
}
