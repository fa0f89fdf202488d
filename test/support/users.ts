/** Users with tokens, for tests. */
import type { Config } from "../../src/lib/config/config.ts";
import type { UserRole } from "../../src/security/principal.ts";
import type { LocalCluster } from "./local-cluster.ts";

/** Adds a user, and returns a client configuration with a new token of that user. */
export const configOfUser = (_cluster: LocalCluster, _user: { uid: number; role?: UserRole }): Promise<Config> =>
  Promise.reject(new Error("users do not exist yet"));
