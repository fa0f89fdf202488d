/** The file in which `weir login` keeps a token. The other languages' clients follow it. */
import { createHash } from "node:crypto";
import { realpathSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";

/**
 * Returns the path for a cluster. It depends on the location of the CA file, so that a token is not
 * sent to another cluster of the same name, and is still found after the masters or the CA change.
 * @throws the system error if the CA file or the user's home directory is unknown
 */
export function loginFile(clusterName: string, caFile: string): string {
  const given = process.env["XDG_STATE_HOME"] ?? "";
  const state = given.startsWith("/") ? given : join(homedir(), ".local/state");
  const hash = createHash("sha256").update(realpathSync(caFile)).digest("hex").slice(0, 16);
  return join(state, "weir/logins", `${clusterName}-${hash}`);
}
