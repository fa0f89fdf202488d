/** Obtains a host's credentials with a join token. Its private keys never leave the host. */
import { rmSync } from "node:fs";
import { join } from "node:path";
import { systemClock } from "../../lib/clock.ts";
import { loadConfig } from "../../lib/config/config.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { silentLogger } from "../../lib/logger.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { joinCluster } from "../../rpc/protocol/hosts.ts";
import type { HostRole, JoinToken } from "../../security/joining/join-token.ts";
import { createRequest } from "../../security/tls/authority.ts";
import { Credentials } from "../../security/tls/credentials.ts";
import type { Discovered, Endpoint } from "./discovery.ts";
import type { HostFiles } from "./files.ts";
import type { HostRecord } from "./layout.ts";

const joinMs = 30_000;

export interface Enrollment {
  readonly record: HostRecord;
  /** The roles that need a certificate. */
  readonly roles: readonly HostRole[];
  readonly token: JoinToken;
  readonly endpoints: readonly Endpoint[];
  readonly discovered: Discovered;
}

/**
 * Returns the cluster's answer, which the caller saves. It can be repeated after any failure.
 * @throws WeirError `Unauthenticated` for a wrong, expired or revoked token; `NotPermitted` for a
 *   role that the token lacks; `AlreadyExists` if another host has the name
 */
export async function enroll(
  files: HostFiles,
  { record, roles, token, endpoints, discovered }: Enrollment,
  signal: AbortSignal,
) {
  const { name, address, aliases, clusterId } = record;
  const { run } = files.layout;
  const caFile = join(run, "pinned.crt");
  replaceFile(caFile, discovered.ca);
  const flags = {
    clusterName: discovered.clusterName,
    "security.caFile": caFile,
    "security.certsDir": run,
  };
  const connection = new MasterConnection({
    masters: endpoints,
    credentials: new Credentials(loadConfig({ flags }), "anonymous"),
    logger: silentLogger,
    clock: systemClock,
    skipsProbes: true,
  });
  const held = record.roles.find((role) => !roles.includes(role));
  const keyless = roles.filter((role) => files.pemOf(role) === undefined);
  const ask = async (keys: { isNew: boolean }) => {
    const requests = [];
    for (const role of roles) {
      requests.push({ role, request: await createRequest(await files.keyOf(role, keys), name) });
    }
    const proof = held && (await createRequest(await files.keyOf(held), name));
    const request = { token, name, address, aliases, requests, proof, clusterId };
    signal.throwIfAborted();
    return connection.callPublic(joinCluster, request, joinMs);
  };
  try {
    return await ask({ isNew: false }).catch((error: unknown) => {
      // The keys were revoked, but the token is valid: the host joins as a new one.
      if (hasCode(error, "Stale")) return ask({ isNew: true });
      throw error;
    });
  } catch (error) {
    if (!(error instanceof WeirError)) throw error;
    if (error.code === "ProtocolError") {
      const hint = "Hint: give a master's RPC port (19998 by default), not its Raft port";
      throw new WeirError(error.code, `${error.message}. ${hint}`, { cause: error });
    }
    // A key that the cluster may have recorded must stay, to prove that the name is this host's.
    const isRefused = hasCode(error, "Unauthenticated", "NotPermitted", "AlreadyExists");
    if (isRefused && error.outcome !== "unknown") for (const role of keyless) files.removeKey(role);
    throw error;
  } finally {
    connection.close();
    rmSync(caFile, { force: true });
  }
}
