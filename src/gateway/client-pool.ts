/**
 * Keeps one Weir client per access token, so that each HTTP request runs with the permissions of
 * the user who sent it.
 *
 * Invariants
 * 1. There are at most `maxClients` clients.
 * 2. A client that is serving a request is closed only when the whole pool is cleared.
 */
import type { WeirClient } from "../client/client.ts";
import type { Clock } from "../lib/clock.ts";
import { WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";

export const clientIdleMs = 60_000;

export interface ClientPoolOptions<Client> {
  readonly connect: (token: string) => Promise<Client>;
  readonly maxClients: number;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly logger: Logger;
}

interface Entry<Client> {
  readonly client: Promise<Client>;
  borrowers: number;
  returnedAtMs: number;
}

export class ClientPool<Client extends { close(): Promise<void> } = WeirClient> {
  readonly #options: ClientPoolOptions<Client>;
  readonly #entries = new Map<string, Entry<Client>>();
  readonly #sweep = setInterval(() => this.evictIdle(), clientIdleMs / 4).unref();

  constructor(options: ClientPoolOptions<Client>) {
    this.#options = options;
  }

  get size(): number {
    return this.#entries.size;
  }

  /**
   * Runs `work` with the client for `token`. The caller must have verified the token.
   * @throws WeirError `Unavailable` if there are too many clients; any error from `work`
   */
  async use<T>(token: string, work: (client: Client) => Promise<T>): Promise<T> {
    const entry = this.#entries.get(token) ?? this.#add(token);
    entry.borrowers++;
    try {
      return await work(await entry.client);
    } finally {
      entry.borrowers--;
      entry.returnedAtMs = this.#options.clock.monotonicMs();
    }
  }

  /** Closes the clients that have not been used for `clientIdleMs`. */
  evictIdle(): void {
    const limitMs = this.#options.clock.monotonicMs() - clientIdleMs;
    for (const [token, { returnedAtMs }] of this.#entries) {
      if (returnedAtMs <= limitMs) this.evict(token);
    }
  }

  /** Closes a token's client, unless a request is using it. */
  evict(token: string): void {
    if (this.#entries.get(token)?.borrowers === 0) void this.#remove(token);
  }

  async close(): Promise<void> {
    clearInterval(this.#sweep);
    await this.clear();
  }

  /** Closes all clients, even those in use. Later requests get new ones. */
  async clear(): Promise<void> {
    await Promise.all([...this.#entries.keys()].map((token) => this.#remove(token)));
  }

  #add(token: string): Entry<Client> {
    if (this.#entries.size >= this.#options.maxClients) this.#evictOldest();
    const entry = { client: this.#options.connect(token), borrowers: 0, returnedAtMs: 0 };
    this.#entries.set(token, entry);
    entry.client.catch(() => this.#entries.delete(token));
    return entry;
  }

  #evictOldest(): void {
    const [oldest] = [...this.#entries]
      .filter(([, { borrowers }]) => borrowers === 0)
      .sort(([, a], [, b]) => a.returnedAtMs - b.returnedAtMs);
    if (oldest === undefined) {
      throw new WeirError(
        "Unavailable",
        `Cannot serve the request: ${this.size} other tokens have requests running. ` +
          "Hint: retry, or raise gateway.maxClients",
      );
    }
    this.evict(oldest[0]);
  }

  async #remove(token: string): Promise<void> {
    const { client } = this.#entries.get(token)!;
    this.#entries.delete(token);
    try {
      await (await client).close();
    } catch (error) {
      this.#options.logger.warn({ err: error }, "cannot close a client");
    }
  }
}
