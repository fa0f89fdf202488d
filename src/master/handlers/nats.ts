/** The RPC handler that issues NATS logins to clients. It needs no leader. */
import { WeirError } from "../../lib/errors.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import { NatsAccount } from "../../security/nats-logins/account.ts";
import type { MasterParts } from "./context.ts";

/**
 * Maximum lifetime of a NATS login issued for a user token. The NATS server is not notified when a
 * token is revoked, so access ends only when the login expires.
 */
const tokenLoginMs = 86_400_000;

export function serveNatsLogins(server: RpcServer, { secret, config }: MasterParts): void {
  const account = secret && new NatsAccount(secret, config.clusterName);

  server.handle(masterApi.natsLogin, async (_, { principal }) => {
    if (account === undefined || principal.kind === "insecure") {
      throw new WeirError("NotSupported", "Cannot issue a NATS login: security is turned off");
    }
    const limitMs = principal.kind === "token" ? Date.now() + tokenLoginMs : Infinity;
    return account.clientLogin(principal.name, Math.min(principal.expiresAtMs, limitMs));
  });
}
