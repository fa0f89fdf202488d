/** The RPC handler that issues NATS logins to clients. It needs no leader. */
import { natsNamePattern } from "../../../lib/config/nats-config.ts";
import { WeirError } from "../../../lib/errors.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../../rpc/tcp/server.ts";
import { NatsAccount } from "../../../security/nats-logins/account.ts";
import type { MasterParts } from "../context.ts";

/**
 * Maximum lifetime of a NATS login issued for a user token. The NATS server is not notified when a
 * token is revoked, so access ends only when the login expires.
 */
const tokenLoginMs = 86_400_000;

export function serveNatsLogins(server: RpcServer, { keyring, config }: MasterParts): void {
  const { clusterName } = config;
  server.handle(masterApi.natsLogin, async ({ server: name }, { principal }) => {
    if (keyring === undefined || principal.kind === "insecure") {
      throw new WeirError("NotSupported", "Cannot issue a NATS login: security is turned off");
    }
    if (!natsNamePattern.test(name)) {
      throw new WeirError("InvalidArgument", "Cannot issue a NATS login: invalid server name");
    }
    const id = principal.kind === "certificate" ? principal.id : undefined;
    const account = new NatsAccount(keyring.current, { clusterName, server: name }, id);
    const limitMs = principal.kind === "token" ? Date.now() + tokenLoginMs : Infinity;
    return account.clientLogin(principal.name, Math.min(principal.expiresAtMs, limitMs));
  });
}
