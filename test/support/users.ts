/** Users with tokens, for tests. */
import { WeirClient } from "../../src/client/client.ts";
import type { Config } from "../../src/lib/config/config.ts";
import { undefinedOn } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { UserRole } from "../../src/security/principal.ts";

/**
 * Returns a client configuration with a new token of the user `ROLE-UID`, who is added if
 * necessary. The user's gid equals the uid.
 */
export async function configOfUser(
  { config }: { readonly config: Config },
  { uid, role = "user", groups = [] }: { uid: number; role?: UserRole; groups?: number[] },
): Promise<Config> {
  const admin = await WeirClient.connect({ config, logger: silentLogger, name: "admin" });
  try {
    const name = `${role}-${uid}`;
    const user = { name, role, uid, gid: uid, groups };
    await admin.users.add(user).catch(undefinedOn("AlreadyExists"));
    const { token } = await admin.users.createToken(name);
    return { ...config, security: { ...config.security, token } };
  } finally {
    await admin.close();
  }
}

/** False in the suite `user-mount`, where a mount can have neither `allow_other` nor passthrough. */
export const isRoot = process.getuid?.() === 0;
