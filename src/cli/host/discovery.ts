/** Finds a cluster's CA from a master's address and the pin in a join token. */
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { connect, type DetailedPeerCertificate } from "node:tls";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { withRetries } from "../../lib/retry/retry.ts";
import { certificateId, isSignedBy } from "../../security/tls/certificates.ts";

export interface Endpoint {
  readonly host: string;
  readonly port: number;
}

export interface Discovered {
  /** The pinned CA's certificate. */
  readonly ca: string;
  readonly clusterName: string;
  /** This host's address on the connection. */
  readonly localAddress: string;
}

const handshakeMs = 5000;
/** Covers a master that is restarting. */
const waitMs = 15_000;

/** Parses `HOST[:PORT][,…]`, with IPv6 addresses in brackets. @throws WeirError `InvalidArgument` */
export function parseEndpoints(text: string): Endpoint[] {
  return text.split(",").map((each) => {
    const [, ipv6, name, port = "19998"] =
      /^(?:\[([\da-f:.]+)\]|([\w.-]+))(?::(\d{1,5}))?$/i.exec(each) ?? [];
    const host = ipv6 ?? name;
    if (host !== undefined && !host.startsWith("weir1.") && Number(port) < 65_536) {
      return { host, port: Number(port) };
    }
    // The text is not quoted, because it may be the token.
    throw new WeirError(
      "InvalidArgument",
      "Cannot join: expected a master's address, such as 10.0.0.1:19998. Hint: the token follows --token",
    );
  });
}

export function endpointsText(endpoints: readonly Endpoint[]): string {
  return endpoints
    .map(({ host, port }) => `${host.includes(":") ? `[${host}]` : host}:${port}`)
    .join();
}

/**
 * Returns the CA with the id `pin` from the chain of the first master that has it. It sends nothing:
 * the token travels on a later connection, which is verified against that CA.
 * @throws WeirError `Unauthenticated` if the servers have another CA; `Unavailable`
 */
export function discover(
  endpoints: readonly Endpoint[],
  pin: string,
  signal: AbortSignal,
): Promise<Discovered> {
  const retryIf = (error: unknown) => hasCode(error, "Unavailable");
  return withRetries(policies.slow, { retryIf, signal, timeoutMs: waitMs }, () =>
    Promise.any(endpoints.map((each) => inspect(each, pin))).catch((all: unknown) => {
      const errors: unknown[] = (all as AggregateError).errors;
      throw errors.find((each) => !retryIf(each)) ?? errors[0];
    }),
  );
}

async function inspect(endpoint: Endpoint, pin: string): Promise<Discovered> {
  const operation = `Cannot join through ${endpointsText([endpoint])}`;
  const socket = connect({ ...endpoint, rejectUnauthorized: false, minVersion: "TLSv1.3" });
  socket.setTimeout(handshakeMs, () => socket.destroy(new Error("it does not respond")));
  try {
    await once(socket, "secureConnect").catch((cause: unknown) => {
      const isPlain = String((cause as NodeJS.ErrnoException).code).startsWith("ERR_SSL");
      const reason = isPlain
        ? `${operation}: it does not use TLS 1.3`
        : toWeirError(cause, operation).message;
      const hint = "Hint: check the address, the firewall, and that the master runs";
      throw new WeirError(isPlain ? "ProtocolError" : "Unavailable", `${reason}. ${hint}`, {
        cause,
      });
    });
    const peer = socket.getPeerCertificate(true) as Partial<DetailedPeerCertificate>;
    const [own, issuer] = [peer.raw, peer.issuerCertificate?.raw].map(
      (der) => der && new X509Certificate(der),
    );
    if (!own || !issuer || certificateId(issuer) !== pin || !isSignedBy([own], issuer.toString())) {
      throw new WeirError(
        "Unauthenticated",
        `${operation}: its CA is not the one that the token names, so the token was not sent. ` +
          "The token is wrong, belongs to another cluster or predates a new CA, or the server is an impostor. " +
          "Hint: check the address, and run weir join-token create on a master",
      );
    }
    const clusterName = /^URI:weir:\/\/([a-z0-9-]+)\/master\//.exec(own.subjectAltName ?? "")?.[1];
    if (clusterName === undefined) {
      throw new WeirError("Unauthenticated", `${operation}: it is not a master`);
    }
    const [from, to] = [new Date(own.validFrom), new Date(own.validTo)];
    const now = new Date();
    if (now < from || now > to) {
      throw new WeirError(
        "Unauthenticated",
        `${operation}: its certificate is valid from ${from.toISOString()} to ${to.toISOString()}, ` +
          `but this host's clock shows ${now.toISOString()}. Hint: check the clocks of both hosts`,
      );
    }
    return { ca: issuer.toString(), clusterName, localAddress: socket.localAddress! };
  } finally {
    socket.destroy();
  }
}
