/**
 * Finds expiring certificates by making a TLS handshake with each server. This shows the
 * certificate that the server really uses, even if it has expired or a renewal failed to load.
 */
import type { X509Certificate } from "node:crypto";
import { once, setMaxListeners } from "node:events";
import * as net from "node:net";
import * as tls from "node:tls";
import pMap from "p-map";
import { timeoutSignal } from "../../lib/clock.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import { certificatesIn, isExpiring, remainingMs } from "../../security/tls/certificates.ts";

interface Server {
  readonly role: "master" | "worker" | "nats";
  readonly address: string;
}

/**
 * Reports certificates that have expired or will soon. Checks the trusted CAs, this client's own
 * certificate, and every server that responds within `deadlineMs`.
 */
export async function findExpiringCertificates(
  masters: MasterConnection,
  deadlineMs: number,
): Promise<Problem[]> {
  const { credentials } = masters;
  if (credentials === undefined) return [];
  const limits = { deadlineMs, idempotent: true, failsFast: true };
  const { workers } = await masters
    .call(masterApi.workers, { consistency: "stale" }, limits)
    .catch(() => ({ workers: [] }));
  const natsUrls = new Set(workers.flatMap(({ nats }) => nats?.url ?? []));
  const servers: Server[] = [
    ...masters.each.map(({ address }) => ({ role: "master", address }) as const),
    ...[...natsUrls].map((url) => {
      const { hostname, port } = new URL(url);
      return { role: "nats", address: `${hostname}:${port || 4222}` } as const;
    }),
    ...workers.map(({ address }) => ({ role: "worker", address }) as const),
  ];
  const signal = timeoutSignal(deadlineMs);
  setMaxListeners(0, signal);
  const check = async (server: Server) => {
    const served = await servedCertificate(server, signal).catch(() => []);
    // A NATS server usually has its worker's certificate.
    const role = served[0]?.subjectAltName?.includes("/worker/") === true ? "worker" : server.role;
    return problemsOf(served, `${server.role} ${server.address}`, `issue ${role}`);
  };
  const { ca, cert = "" } = credentials.tls().options;
  return [
    ...problemsOf(certificatesIn(ca), "a trusted CA", "rotate-ca"),
    ...problemsOf(certificatesIn(cert), "this client", `issue ${String(credentials.role)}`),
    ...(await pMap(servers, check, { concurrency: 64 })).flat(),
  ];
}

function problemsOf(certificates: X509Certificate[], holder: string, command: string): Problem[] {
  return certificates.filter(isExpiring).map((certificate) => {
    const verb = remainingMs(certificate) < 0 ? "expired" : "expires";
    return newProblem({
      kind: "expiringCertificate",
      message: `The certificate of ${holder} ${verb} on ${certificate.validTo}`,
      hint: `Replace it with weir cert ${command}, and check it on its host with weir cert ls`,
    });
  });
}

async function servedCertificate({ role, address }: Server, signal: AbortSignal) {
  signal.throwIfAborted();
  const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(address)!;
  const socket = net.connect(Number(port), host).on("error", () => undefined);
  try {
    // NATS sends a line of plain text before TLS starts.
    await once(socket, role === "nats" ? "data" : "connect", { signal });
    // Skip verification, because it would abort the handshake before an expired certificate can be
    // read. That is safe because no data is sent over this connection.
    const secure = tls.connect({ socket, rejectUnauthorized: false }).on("error", () => undefined);
    await once(secure, "secureConnect", { signal });
    const certificate = secure.getPeerX509Certificate();
    // The server has not received the end of the handshake yet. If the socket were destroyed now,
    // NATS would log a failed handshake for each check, also of a dashboard that is left open.
    await once(secure.end().resume(), "close", { signal }).catch(() => undefined);
    return certificate === undefined ? [] : [certificate];
  } finally {
    socket.destroy();
  }
}
