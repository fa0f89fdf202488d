/**
 * The agent of a joined host. It renews the host's certificates, and follows the cluster's masters,
 * CAs, secret, revocations and settings. It only writes files; the other processes read them.
 */
import { connectWith } from "../../client/monitoring/cluster-view.ts";
import { sleep } from "../../lib/clock.ts";
import { isValidFor } from "../../lib/os/url-host.ts";
import { isLoopback } from "../../metrics/scrape-access.ts";
import type { Config } from "../../lib/config/config.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { HostRole } from "../../security/joining/join-token.ts";
import { readKnownMasters } from "../../security/joining/known-masters.ts";
import { certifyKey, isDueForRenewal, renewableRequest } from "../../security/tls/authority.ts";
import {
  certificateId,
  certificatesIn,
  isSignedBy,
  remainingMs,
} from "../../security/tls/certificates.ts";
import { Credentials } from "../../security/tls/credentials.ts";
import type { HostFiles } from "./files.ts";
import { type HostRecord, requireRecord } from "./layout.ts";

/** A host must hear of a new master before it loses all those that it knows. */
const pollMs = 2000;
const callMs = 10_000;

export function connectAs(config: Config, role: HostRole): MasterConnection {
  return connectWith(config, new Credentials(config, role));
}

/** Keeps the host current until `signal` aborts. Reports each change, and each new failure. */
export async function runAgent(
  files: HostFiles,
  onEvent: (line: string) => void,
  signal: AbortSignal,
): Promise<void> {
  const agent = new HostAgent(files, onEvent);
  // Each refusal is an audit record, and a removed host is refused forever.
  const refusals = new Retry(policies.background);
  let lastFailure: string | undefined;
  while (!signal.aborted) {
    let pauseMs = pollMs;
    try {
      await agent.update(signal);
      refusals.reset();
      lastFailure = undefined;
    } catch (thrown) {
      // The agent caches nothing, so it can forget the history that a restored cluster has lost.
      agent.close();
      const { code, message } = toWeirError(thrown, "Cannot update this host");
      if (code !== lastFailure && !signal.aborted) onEvent(message);
      lastFailure = code;
      if (code === "Unauthenticated" || code === "NotPermitted") pauseMs = refusals.nextPauseMs();
    }
    await sleep(pauseMs, signal).catch(() => undefined);
  }
  agent.close();
}

export class HostAgent {
  readonly #files: HostFiles;
  readonly #onEvent: (line: string) => void;
  readonly #connections = new Map<HostRole, MasterConnection>();
  /** Without this, a host and its clone would overwrite each other's address forever. */
  #hasSentAddress = false;
  readonly #nameRequests = new Map<HostRole, { atMs: number; pauseMs: number }>();

  constructor(files: HostFiles, onEvent: (line: string) => void = () => undefined) {
    this.#files = files;
    this.#onEvent = onEvent;
  }

  /** Brings the host up to date once. @throws WeirError if the leader is away or refuses the host */
  async update(signal: AbortSignal): Promise<void> {
    const files = this.#files;
    const record = requireRecord(files.layout);
    if (record.roles.includes("master")) {
      await renewExpired(files, record);
      await this.fetchFromMasters(signal);
    }
    const isRevoked = (role: HostRole) =>
      this.#as(role).credentials!.revocations.has(certificateId(this.#certificateOf(role)));
    const roles = record.roles.filter((role) => !isRevoked(role));
    if (roles.length === 0) {
      throw new WeirError(
        "Unauthenticated",
        "Cannot update this host: its certificates were revoked. Hint: run weir join with a new token",
      );
    }
    const limits = { deadlineMs: callMs, idempotent: true, signal };
    const { revision } = files.shared;
    const isSettled = roles.every((role) => this.#hasCurrentIssuer(role));
    // The first role is the one that receives the largest part of the shared files.
    const reply = await this.#as(roles[0]!).call(
      masterApi.pollHost,
      { revision, isSettled },
      limits,
    );
    if (reply.files !== undefined && files.saveShared(reply.files)) this.#noteRevision();
    files.saveMasters(reply.masters);
    files.saveRevoked(reply.revoked);
    for (const role of roles) {
      const old = this.#certificateOf(role);
      // A renewal also records the key and the address.
      const isRecorded =
        reply.keyIds.includes(certificateId(old)) &&
        (reply.address === record.address || this.#hasSentAddress);
      const isDue = isDueForRenewal(old) || !this.#hasCurrentIssuer(role);
      const asksForName = this.#asksForName(role, record.address);
      if (isRecorded && !isDue && !asksForName) continue;
      const request = { certificate: old.toString(), address: record.address };
      const { certificate } = await this.#as(role).call(
        masterApi.renewCertificate,
        request,
        limits,
      );
      this.#hasSentAddress = true;
      const isNamed = asksForName && isValidFor(certificatesIn(certificate)[0]!, record.address);
      if (!isDue && !isNamed) continue;
      await files.saveCertificate(role, certificate);
      this.#onEvent(`renewed the ${role} certificate until ${this.#certificateOf(role).validTo}`);
    }
    files.saveConfig();
  }

  /** On a master's host, takes the newest shared files of the other masters that respond. */
  async fetchFromMasters(signal: AbortSignal): Promise<void> {
    const files = this.#files;
    const { name } = requireRecord(files.layout);
    const { revision } = files.shared;
    const others = readKnownMasters(files.layout.certs).filter((each) => each.name !== name);
    const replies = others.map(({ host, rpcPort }) =>
      this.#as("master")
        .at(`${host}:${rpcPort}`)
        ?.call(masterApi.sharedFiles, { revision }, { deadlineMs: pollMs, signal })
        .catch(() => undefined),
    );
    for (const reply of replies) {
      const newer = (await reply)?.files;
      if (newer !== undefined && files.saveShared(newer)) this.#noteRevision();
    }
  }

  /** Ends the connections. The next update opens new ones. */
  close(): void {
    for (const each of this.#connections.values()) each.close();
    this.#connections.clear();
    this.#hasSentAddress = false;
  }

  #noteRevision(): void {
    this.#onEvent(`installed revision ${this.#files.shared.revision} of the shared files`);
  }

  #as(role: HostRole): MasterConnection {
    if (!this.#connections.has(role))
      this.#connections.set(role, connectAs(this.#files.config, role));
    return this.#connections.get(role)!;
  }

  #certificateOf(role: HostRole) {
    const [certificate] = certificatesIn(this.#files.pemOf(role) ?? "");
    if (certificate !== undefined) return certificate;
    const hint = "Hint: run weir join with a new token";
    throw new WeirError("Unauthenticated", `Cannot find the ${role} certificate. ${hint}`);
  }

  /**
   * Returns whether to ask for a certificate that scrapers of other hosts can verify. The leader refuses
   * until it has been restarted with the new `metrics.host`, and forever if NAT hides this host.
   */
  #asksForName(role: HostRole, address: string): boolean {
    if (role === "gateway" || isLoopback(this.#files.config.metrics.host)) return false;
    if (isValidFor(this.#certificateOf(role), address)) return false;
    const { atMs, pauseMs } = this.#nameRequests.get(role) ?? { atMs: -Infinity, pauseMs: pollMs };
    if (performance.now() < atMs + pauseMs) return false;
    this.#nameRequests.set(role, { atMs: performance.now(), pauseMs: 2 * pauseMs });
    return true;
  }

  #hasCurrentIssuer(role: HostRole): boolean {
    const { ca, issuerId } = this.#files.shared;
    const issuer = certificatesIn(ca).find((each) => certificateId(each) === issuerId);
    return isSignedBy([this.#certificateOf(role)], issuer?.toString() ?? "");
  }
}

/**
 * Lets a master's host renew its own expired certificates. If all masters were off for that long,
 * nobody else could. A revocation still applies, because the keys stay the same.
 */
export async function renewExpired(files: HostFiles, record: HostRecord): Promise<void> {
  const { ca, signer } = files.shared;
  for (const role of record.roles) {
    const pem = files.pemOf(role) ?? "";
    if (signer === undefined || !certificatesIn(pem).some((each) => remainingMs(each) <= 0))
      continue;
    const old = renewableRequest(pem, { ca, clusterName: record.clusterName });
    if (old === undefined) continue;
    const request = { ...old.request, lifetimeMs: files.config.security.hostCertificateLifetimeMs };
    await files.saveCertificate(role, await certifyKey(signer, old.publicKey, request));
  }
}

/** Returns the roles whose certificates a master refuses. Without an answer, it returns none. */
export async function refusedRoles(
  config: Config,
  roles: readonly HostRole[],
): Promise<HostRole[]> {
  const isRefused = async (role: HostRole) => {
    const connection = connectAs(config, role);
    const answers = await Promise.allSettled(
      connection.each.map((master) => master.call(masterApi.whoami, {}, { deadlineMs: pollMs })),
    );
    connection.close();
    const failures = answers.flatMap((each) =>
      each.status === "rejected" ? [each.reason as unknown] : [],
    );
    return (
      failures.length === answers.length && failures.some((e) => hasCode(e, "Unauthenticated"))
    );
  };
  const results = await Promise.all(roles.map(isRefused));
  return roles.filter((_, i) => results[i]);
}
