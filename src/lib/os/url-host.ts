/** Chooses the host for the URL that a server announces. */
import type { X509Certificate } from "node:crypto";
import { lookup } from "node:dns/promises";
import { isIP, isIPv6 } from "node:net";
import { hostname, networkInterfaces } from "node:os";
import { waitAtMost } from "../clock.ts";

/** The names of this machine, best first. */
export interface OwnNames {
  /** Absent if it does not resolve. */
  readonly name?: string | undefined;
  readonly addresses: readonly string[];
}

const lookupTimeoutMs = 2000;
const loopbackNames = ["127.0.0.1", "localhost", "::1"];

export const isWildcard = (host: string): boolean => /^(0\.0\.0\.0|[0:]*::[0:]*)$/.test(host);

/** Returns whether a TLS client accepts the certificate for a host name or address. */
export function isValidFor(certificate: X509Certificate, host: string): boolean {
  return (isIP(host) === 0 ? certificate.checkHost(host) : certificate.checkIP(host)) !== undefined;
}

/** Returns the host names and addresses in a certificate. */
export function hostsIn({ subjectAltName = "" }: X509Certificate): string[] {
  return subjectAltName
    .split(", ")
    .flatMap((entry) => /^(?:DNS|IP Address):(.+)$/.exec(entry)?.[1] ?? []);
}

/**
 * Returns the host part of a URL for a server that listens on `host`. It is one that `certificate`
 * is valid for, if the certificate has any that can lead to the server.
 */
export async function urlHostOf(
  host: string,
  certificate?: X509Certificate,
  ownNames = findOwnNames,
): Promise<string> {
  const { name, addresses } = isWildcard(host) ? await ownNames() : { addresses: [host] };
  const listensOn = (each: string) => isIPv6(host) || !isIPv6(each);
  const own = [...(name === undefined ? [] : [name]), ...addresses.filter(listensOn)];
  const isLocal = isWildcard(host) || loopbackNames.includes(host);
  const loopback = isLocal ? loopbackNames.filter(listensOn) : [];
  // The certificate's other names belong to DNS, a load balancer or NAT. A pattern is no address.
  const others = (certificate === undefined ? [] : hostsIn(certificate)).filter(
    (each) => !/^(\*|localhost$|127\.|[0:]+1$)/.test(each),
  );
  const ranked = isWildcard(host)
    ? [...own, ...others, ...loopback]
    : [host, ...loopback, ...others];
  const chosen =
    ranked.find((each) => certificate === undefined || isValidFor(certificate, each)) ?? ranked[0]!;
  return isIPv6(chosen) ? `[${chosen}]` : chosen;
}

/** Returns whether a host name or address leads to a connection's `peer`, given as ADDRESS:PORT. */
export async function leadsTo(host: string, peer: string): Promise<boolean> {
  const address = peer.slice(0, peer.lastIndexOf(":")).replace(/^::ffff:(?=\d+\.)/, "");
  const found = await waitAtMost(lookupTimeoutMs, lookup(host, { all: true })).catch(() => []);
  return found?.some((each) => each.address === address) === true;
}

async function findOwnNames(): Promise<OwnNames> {
  const found = await waitAtMost(lookupTimeoutMs, lookup(hostname())).catch(() => undefined);
  const addresses = Object.values(networkInterfaces())
    .flatMap((each) => each ?? [])
    // A link-local address needs a zone, which URLs cannot have.
    .filter(({ internal, scopeid }) => !internal && !scopeid)
    .map(({ address }) => address);
  return { name: found && hostname(), addresses };
}
