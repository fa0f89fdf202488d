/** Remembers which mounts have a read-only UFS. Reads there record no access times. */
import type { Clock } from "../../lib/clock.ts";
import type { MountId } from "../../lib/ids.ts";
import type { MountInfo } from "../../rpc/protocol/types/mounts.ts";

const lifetimeMs = 60_000;

type FetchMounts = () => Promise<readonly Pick<MountInfo, "id" | "readOnly">[]>;

export class ReadOnlyMounts {
  readonly #clock: Clock;
  readonly #fetch: FetchMounts;
  #isReadOnly = new Map<MountId, boolean>();
  #expiresMs = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock, fetch: FetchMounts) {
    this.#clock = clock;
    this.#fetch = fetch;
  }

  /** Returns whether a mount is read-only, or undefined if `learn` must be called first. */
  has(mount: MountId): boolean | undefined {
    return this.#clock.monotonicMs() < this.#expiresMs ? this.#isReadOnly.get(mount) : undefined;
  }

  /** Asks the masters. Those of `wanted` that they do not show count as writable. Never rejects. */
  async learn(wanted: readonly MountId[]): Promise<void> {
    const mounts = await this.#fetch().catch(() => []);
    this.#isReadOnly = new Map(wanted.map((id) => [id, false]));
    for (const { id, readOnly } of mounts) this.#isReadOnly.set(id, readOnly);
    this.#expiresMs = this.#clock.monotonicMs() + lifetimeMs;
  }
}
