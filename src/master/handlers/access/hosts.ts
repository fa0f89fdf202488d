/**
 * RPC handlers for joining: tokens, certificates and the shared files.
 *
 * Invariants
 * 1. A certificate's role comes from a token that allows it, or from the certificate that is renewed.
 *    Of a signing request, only the public key is used.
 * 2. A key is recorded under its host before it is certified, so removing the host revokes it.
 * 3. Only a gateway chooses the hosts in its certificate. Browsers and S3 clients check nothing else,
 *    so any other role could use such a name to collect their tokens. If the administrator serves
 *    metrics to other hosts, such a role gets one name: the address from which it has connected.
 */
import { isIP } from "node:net";
import { decode } from "../../../lib/codec/schema.ts";
import { WeirError } from "../../../lib/errors.ts";
import { joinCluster, joinedHost, type StoredJoinToken } from "../../../rpc/protocol/hosts.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../../rpc/tcp/server.ts";
import type { AuditLog } from "../../../security/audit-log.ts";
import {
  hashOfSecret,
  hostNamePattern,
  joinTokenText,
  newJoinToken,
} from "../../../security/joining/join-token.ts";
import { leadsTo } from "../../../lib/os/url-host.ts";
import { isLoopback } from "../../../metrics/scrape-access.ts";
import { partFor, readSharedFiles } from "../../../security/joining/shared-files.ts";
import type { Principal } from "../../../security/principal.ts";
import { certificateIdPattern } from "../../../security/revocations.ts";
import { certifyKey, keyOfRequest, renewableRequest } from "../../../security/tls/authority.ts";
import { certificateId } from "../../../security/tls/certificates.ts";
import { unpersistedOn } from "../../reads/listings.ts";
import { execute } from "../../runtime/leader-loop.ts";
import { hostOf, joinTokensOf } from "../../state/access/hosts.ts";
import { revocationsOf } from "../../state/access/revocations.ts";
import { hostRange } from "../../state/core/keys.ts";
import { clusterOf, workersOf } from "../../state/core/queries.ts";
import { confirmedLeader, type MasterParts } from "../context.ts";
import { requireRevocationSpace } from "./revocations.ts";

const hostsPerPage = 256;
const maxTtlDays = 3650;
const maxAliases = 32;
/** A configuration lists at most eight masters. */
const maxMasters = 8;
const newTokenHint = "Hint: run weir join-token create on a master";

export function serveHosts(server: RpcServer, parts: MasterParts, audit: AuditLog): void {
  const { metastore, proposer, config, clock } = parts;
  const { clusterName } = config;
  const lifetimeMs = config.security.hostCertificateLifetimeMs;
  const masters = () => parts.raft.members().filter(({ role }) => role !== "outgoing");

  const scrapedHosts = async (address: string, peer: string) =>
    !isLoopback(config.metrics.host) && (await leadsTo(address, peer)) ? [address] : [];

  const ownFiles = (operation: string) => {
    const files = config.security.insecure ? undefined : readSharedFiles(config.security.certsDir);
    if (files?.signer !== undefined) return { ...files, signer: files.signer };
    throw new WeirError(
      "NotSupported",
      `${operation}: joining is disabled, because weir cluster create did not set up this cluster ` +
        "and its masters hold no signing key. Hint: give new hosts their files with weir cert issue",
    );
  };

  server.handle(masterApi.createJoinToken, async ({ roles, ttlMs }, { principal, signal }) => {
    const operation = "Cannot create a join token";
    if (roles.length === 0 || ttlMs === 0 || ttlMs > maxTtlDays * 86_400_000) {
      const expected = `a role, and a positive lifetime of at most ${maxTtlDays} days`;
      throw new WeirError("InvalidArgument", `${operation}: expected ${expected}`);
    }
    // Gateways and workers see the tokens of their users, an admin's included. Without this check,
    // they could use one to obtain the signing key.
    if (principal.kind === "token" && roles.some((each) => each === "master" || each === "admin")) {
      throw new WeirError(
        "NotPermitted",
        `${operation} for a master or admin: that requires an admin's certificate. Hint: run this on a master's host, without WEIR_TOKEN`,
      );
    }
    await parts.leader(signal);
    const created = newJoinToken(ownFiles(operation).issuerId);
    const { id } = created;
    const nowMs = Math.floor(clock.wallMs());
    const expiresAtMs = nowMs + ttlMs;
    const hash = hashOfSecret(created);
    const token = { id, hash, roles: [...new Set(roles)], expiresAtMs, isRevoked: false };
    await execute(proposer, { kind: "addJoinToken", token, nowMs }, operation, signal);
    return { id, token: joinTokenText(created), expiresAtMs, masters: masters() };
  });

  server.handle(masterApi.joinTokens, async (_, { signal }) => {
    await confirmedLeader(parts, signal);
    return { tokens: joinTokensOf(metastore) };
  });

  server.handle(masterApi.revokeJoinToken, async ({ id }, { signal }) => {
    await parts.leader(signal);
    const operation = "Cannot revoke the join token";
    await execute(proposer, { kind: "revokeJoinTokens", ids: [id] }, operation, signal);
    return {};
  });

  server.handlePublic(joinCluster, async (request, { signal, peer }) => {
    const { name, address, aliases, requests } = request;
    await parts.leader(signal);
    const files = ownFiles("Cannot join");
    const token = requireToken(joinTokensOf(metastore), request.token, clock.wallMs());
    const roles = requests.map(({ role }) => role);
    // A master can sign any certificate, so its token has nothing to withhold.
    const denied = token.roles.includes("master")
      ? []
      : roles.filter((r) => !token.roles.includes(r));
    if (denied.length > 0) {
      throw new WeirError(
        "NotPermitted",
        `Cannot join as ${denied.join(" and ")}: the token allows only ${token.roles.join(", ")}. ` +
          `${newTokenHint}, with --roles ${denied.join()}`,
      );
    }
    if (!hostNamePattern.test(name) || roles.length === 0 || new Set(roles).size < roles.length) {
      const expected = 'distinct roles, and a name of up to 32 lower-case letters, digits or "-"';
      throw new WeirError("InvalidArgument", `Cannot join: expected ${expected}`);
    }
    const operation = `Cannot join as "${name}"`;
    requireAddresses([address, ...aliases], operation);
    const { clusterId } = clusterOf(metastore)!;
    if ((request.clusterId ?? clusterId) !== clusterId) {
      throw new WeirError(
        "ConfigInvalid",
        `${operation}: this host has joined another cluster (${request.clusterId!}), and may hold ` +
          "its data. Hint: choose another directory with --dir",
      );
    }
    const isMember = masters().some((each) => each.name === name);
    if (isMember && hostOf(metastore, name) === undefined) {
      throw new WeirError(
        "AlreadyExists",
        `${operation}: a master has that name. Hint: choose another with --name`,
      );
    }
    if (roles.includes("master") && !isMember && masters().length >= maxMasters) {
      throw new WeirError("QuotaExceeded", `${operation}: the cluster has ${maxMasters} masters`);
    }
    const publicKeys = await Promise.all(requests.map((each) => keyOfRequest(each.request, name)));
    const keys = publicKeys.map((publicKey, i) => ({
      role: roles[i]!,
      id: certificateId({ publicKey }),
    }));
    const provenId =
      request.proof && certificateId({ publicKey: await keyOfRequest(request.proof, name) });
    const joining = { token: token.id, provenId };
    await execute(
      proposer,
      { kind: "addHostKeys", name, address, keys, joining },
      operation,
      signal,
    );
    const target = { name, address, keys, id: token.id };
    audit.record("admin", { peer, operation: "join", result: "ok", details: () => ({ target }) });
    const scraped = await scrapedHosts(address, peer);
    const certificates = roles.map((role, i) => {
      const hosts = role === "gateway" ? [...new Set([address, ...aliases])] : scraped;
      const wanted = { clusterName, role, name, hosts, lifetimeMs, isRenewable: true };
      return certifyKey(files.signer, publicKeys[i]!, wanted);
    });
    return {
      clusterId,
      certificates: await Promise.all(certificates),
      files: partFor(files, roles),
      masters: masters(),
    };
  });

  server.handle(masterApi.renewCertificate, async ({ certificate, address }, call) => {
    const operation = "Cannot renew the certificate";
    const { id, role, name } = holderOf(call.principal, operation);
    requireAddresses([address], operation);
    await parts.leader(call.signal);
    const { ca, signer } = ownFiles(operation);
    const old = renewableRequest(certificate, { ca, clusterName });
    if (old?.id !== id || old.request.role !== role || old.request.name !== name) {
      throw new WeirError(
        "NotPermitted",
        `${operation}: it is not the caller's own, or was not obtained by joining. Hint: see weir cert issue`,
      );
    }
    // This command refuses a revoked key, and records a host that a restored backup does not know.
    const keys = [{ role, id }];
    const command = { kind: "addHostKeys", name, address, keys, joining: undefined } as const;
    await execute(proposer, command, operation, call.signal);
    const hosts =
      role === "gateway" ? (old.request.hosts ?? []) : await scrapedHosts(address, call.peer);
    const wanted = { ...old.request, hosts, lifetimeMs };
    return { certificate: await certifyKey(signer, old.publicKey, wanted) };
  });

  server.handle(masterApi.pollHost, async ({ revision, isSettled }, { principal, signal }) => {
    const operation = "Cannot update the host";
    const { id, role, name } = holderOf(principal, operation);
    await parts.leader(signal);
    const files = ownFiles(operation);
    const host = hostOf(metastore, name);
    const isKnown = host?.keys.some((each) => each.id === id && each.role === role) === true;
    if (isKnown && isSettled && revision === files.revision && revision !== host.revision) {
      await execute(proposer, { kind: "setHostRevision", name, revision }, operation, signal);
    }
    return {
      files: isKnown && files.revision > revision ? partFor(files, [role]) : undefined,
      masters: masters(),
      address: isKnown ? host.address : undefined,
      keyIds: isKnown ? host.keys.map((each) => each.id) : [],
      revoked: revocationsOf(metastore)
        .map((each) => each.id)
        .filter((each) => certificateIdPattern.test(each)),
    };
  });

  server.handle(masterApi.sharedFiles, ({ revision }, { principal }) => {
    const operation = "Cannot send the shared files";
    const { role } = holderOf(principal, operation);
    const files = ownFiles(operation);
    return { files: files.revision > revision ? partFor(files, [role]) : undefined };
  });

  server.handle(masterApi.hosts, async ({ after }, { signal }) => {
    await confirmedLeader(parts, signal);
    const { revision } = ownFiles("Cannot list the joined hosts");
    const rows = await metastore.iterate(hostRange(after), hostsPerPage);
    const hosts = rows.map(([key, value]) => decode(joinedHost, value, key));
    return { hosts, more: rows.length === hostsPerPage, revision };
  });

  server.handle(masterApi.removeHost, async ({ name }, { signal }) => {
    const operation = `Cannot remove host "${name}"`;
    await confirmedLeader(parts, signal);
    const hasMaster = hostOf(metastore, name)?.keys.some(({ role }) => role === "master");
    if (hasMaster && parts.raft.members().some((each) => each.name === name)) {
      const hint = `Hint: first run weir cluster remove ${name}`;
      throw new WeirError("Busy", `${operation}: its master is a member. ${hint}`);
    }
    requireRevocationSpace(metastore, operation);
    const isJoined = hostOf(metastore, name) !== undefined;
    for (const { id, certificateName, state, isSuspect } of workersOf(metastore)) {
      const hasStopped = state === "lost" || (state === "live" && isSuspect === true);
      if (!isJoined || certificateName !== name || !hasStopped) continue;
      if ((await unpersistedOn(metastore, id)).soleReplicas > 0) continue;
      await execute(proposer, { kind: "forgetWorker", worker: id }, operation, signal);
    }
    await execute(proposer, { kind: "removeHost", name, atMs: Date.now() }, operation, signal);
    return {};
  });
}

/** Tells why a token has ended only to someone who knows its secret. */
function requireToken(
  tokens: readonly StoredJoinToken[],
  given: { readonly id: string; readonly secret: string },
  nowMs: number,
): StoredJoinToken {
  const refusal = (reason: string) =>
    new WeirError("Unauthenticated", `Cannot join: the token ${reason}. ${newTokenHint}`);
  const hash = hashOfSecret(given);
  const token = tokens.find((each) => each.id === given.id && each.hash === hash);
  if (token === undefined) throw refusal("is wrong: this cluster does not know it");
  if (token.isRevoked) throw refusal("was revoked");
  if (token.expiresAtMs > nowMs) return token;
  throw refusal(`expired at ${new Date(token.expiresAtMs).toISOString()}`);
}

function holderOf(principal: Principal, operation: string) {
  if (principal.kind === "certificate" && principal.role !== "nats") {
    return { ...principal, role: principal.role };
  }
  throw new WeirError("NotPermitted", `${operation}: it requires a joined host's certificate`);
}

function requireAddresses(addresses: readonly string[], operation: string): void {
  const isValid = (each: string) => isIP(each) !== 0 || /^(\*\.)?\w[\w.-]{0,252}$/.test(each);
  if (addresses.length <= maxAliases && addresses.every(isValid)) return;
  const expected = `at most ${maxAliases} host names or IP addresses`;
  throw new WeirError("InvalidArgument", `${operation}: expected ${expected}`);
}
