/**
 * What this process knows about revoked certificates and rotated cluster secrets. Masters take it
 * from the replicated state, and announce it on every RPC connection.
 *
 * An announcement applies at once, but is provisional: it may come from a revoked master that this
 * process still trusts. An entry is confirmed if it comes from this process's own files or replicated
 * state, or from a majority of the masters.
 *
 * Invariants
 * 1. Only confirmed entries are announced, and they are never removed.
 * 2. A master's provisional entries end only when a majority announces its revocation. They are
 *    saved with their sender, so a restart neither ends nor confirms them.
 * 3. A list does not apply to the masters that dispute it, if they are a majority with distinct
 *    certificates. Otherwise a false list could keep this process from hearing the true one.
 */
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Logger } from "../lib/logger.ts";
import { replaceFile } from "../lib/os/private-files.ts";
import { readTextFile } from "../lib/user-text.ts";

export const certificateIdPattern = /^[0-9a-f]{32}$/;

/** The entry for a secret that has replaced earlier ones for signing and encryption. */
export const activeEntry = (fingerprint: string) => `active:${fingerprint}`;
/** The entry for a secret that is no longer accepted. */
export const retiredEntry = (fingerprint: string) => `retired:${fingerprint}`;

/** A master as the peer of a TLS connection. */
interface Master {
  /** The `host:port` that this process connected to. */
  readonly address: string;
  readonly certificateId: string;
}

/** Everything that one master has announced. */
interface Announced extends Master {
  readonly entries: Set<string>;
  /** By address, the listed certificate with which a master has answered after it was listed. */
  readonly stillAnswering: Map<string, string>;
}

/** A set of certificate ids, `activeEntry` values and `retiredEntry` values. */
export class Revocations {
  readonly #confirmed = new Set<string>();
  readonly #announced = new Map<string, Announced>();
  /** The addresses that count toward a majority. */
  readonly #voters = new Set<string>();
  /** The confirmed entries, followed by the provisional ones that apply. */
  #entries = new Set<string>();
  readonly #listeners = new Set<() => void>();

  get confirmed(): string[] {
    return [...this.#confirmed];
  }

  get entries(): string[] {
    return [...this.#entries];
  }

  get certificateIds(): string[] {
    return this.entries.filter((each) => certificateIdPattern.test(each));
  }

  has(entry: string): boolean {
    return this.#entries.has(entry);
  }

  /** Adds confirmed entries. */
  add(entries: readonly string[]): void {
    const before = { confirmed: this.#confirmed.size, entries: this.entries.join() };
    for (const each of entries) this.#confirmed.add(each);
    const provisional = [...this.#announced.values()].flatMap((list) => {
      const exempt = this.#disputingMajority(list);
      return [...list.entries].filter((each) => !exempt.has(each));
    });
    this.#entries = new Set([...this.#confirmed, ...provisional]);
    if (this.#confirmed.size === before.confirmed && this.entries.join() === before.entries) return;
    for (const listener of this.#listeners) listener();
  }

  /**
   * Lets a majority of these masters, in place of any earlier ones, confirm and overrule announcements. The caller must stay
   * connected to all of them, or true entries would remain open to being overruled.
   */
  followMajorityOf(masters: readonly { host: string; rpcPort: number }[]): void {
    this.#voters.clear();
    for (const { host, rpcPort } of masters) this.#voters.add(`${host}:${rpcPort}`);
  }

  /** Records a master's certificate. Call it before refusing that certificate as revoked. */
  noteHandshake({ address, certificateId }: Master): void {
    if (!this.#voters.has(address) || this.#confirmed.has(certificateId)) return;
    const lists = [...this.#announced.values()].filter((each) => each.entries.has(certificateId));
    for (const each of lists) each.stillAnswering.set(address, certificateId);
    if (lists.length > 0) this.add([]);
  }

  /** Applies the list that a master has sent. */
  noteAnnouncement(from: Master, list: readonly string[]): void {
    if (this.has(from.certificateId)) return;
    this.#record(from, list);
    const agreed = list.filter(
      (entry) => new Map(this.#votesFor(entry)).size > this.#voters.size / 2,
    );
    for (const [key, { certificateId }] of this.#announced) {
      if (agreed.includes(certificateId)) this.#announced.delete(key);
    }
    this.add(agreed);
  }

  #record({ address, certificateId }: Master, list: readonly string[]): void {
    const key = `${address} ${certificateId}`;
    const known: Announced = this.#announced.get(key) ?? {
      address,
      certificateId,
      entries: new Set(),
      stillAnswering: new Map(),
    };
    // Other characters could change the meaning of the saved file.
    for (const each of list) if (/^[\w:]+$/.test(each)) known.entries.add(each);
    this.#announced.set(key, known);
  }

  /** Returns the address and certificate id of each configured master that has announced `entry`. */
  #votesFor(entry: string): [string, string][] {
    return [...this.#announced.values()]
      .filter(({ address, entries }) => this.#voters.has(address) && entries.has(entry))
      .map(({ address, certificateId }) => [address, certificateId]);
  }

  /**
   * Returns the certificates of the masters that answer although the list names them, or that report
   * its sender as revoked. Returns none unless they are a majority.
   */
  #disputingMajority({ certificateId, stillAnswering }: Announced): Set<string> {
    const byAddress = new Map([...this.#votesFor(certificateId), ...stillAnswering]);
    const ids = new Set([...byAddress.values()].filter((each) => !this.#confirmed.has(each)));
    ids.delete(certificateId);
    // One stolen certificate must never be enough, at however many addresses it answers.
    return ids.size > Math.max(1, this.#voters.size / 2) ? ids : new Set();
  }

  /** Calls `listener` after each change, until the returned function is called. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /**
   * The entries as text. A line is a confirmed entry, or a master's address, certificate id and
   * provisional entries.
   */
  get saved(): string {
    const provisional = [...this.#announced].flatMap(([sender, { entries }]) => {
      const open = [...entries].filter((each) => !this.#confirmed.has(each));
      return open.length === 0 ? [] : [`${sender} ${open.join(" ")}`];
    });
    return `${[...this.#confirmed, ...provisional].join("\n")}\n`;
  }

  /** Adds the entries of another process's `saved`. */
  restore(saved: string): void {
    const rows = saved.split("\n").map((line): string[] => line.match(/\S+/g) ?? []);
    for (const [address, certificateId, ...list] of rows) {
      if (address && certificateId) this.#record({ address, certificateId }, list);
    }
    this.add(rows.filter((row) => row.length === 1).flat());
  }

  /** Saves the entries in a server's directory, so that they apply after a restart. */
  keepIn(directory: string, logger: Logger): void {
    const path = join(directory, "revocations");
    this.restore(existsSync(path) ? readFileSync(path, "latin1") : "");
    this.onChange(() => {
      try {
        mkdirSync(directory, { recursive: true, mode: 0o700 });
        replaceFile(path, this.saved);
      } catch (err) {
        logger.error({ err, path }, "cannot save the revocations");
      }
    });
  }
}

const byCluster = new Map<string, Revocations>();

/**
 * Returns the set that all of this process's clients of one cluster share. The CAs are part of the
 * key, because one process may serve tenants whose clusters have the same name.
 */
export function sharedRevocations(cluster: Record<"clusterName" | "ca", string>): Revocations {
  const key = `${cluster.clusterName}\n${cluster.ca}`;
  if (!byCluster.has(key)) byCluster.set(key, new Revocations());
  return byCluster.get(key)!;
}

/** Returns the certificate ids that start the lines of an optional file. */
export function readRevokedFile(path: string): string[] {
  const text = existsSync(path) ? readTextFile(path).toLowerCase() : "";
  return text.match(/(?<=^\s*)[0-9a-f]{32}\b/gm) ?? [];
}
