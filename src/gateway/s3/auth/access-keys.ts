/** Looks up S3 access keys at the masters, and caches them briefly. */
import { LRUCache } from "lru-cache";
import { type Clock, systemClock } from "../../../lib/clock.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { User } from "../../../rpc/protocol/users.ts";
import { isAccessKeyId } from "../../../security/principal.ts";
import type { QuorumWatch } from "../../quorum-watch.ts";

/** How long a revoked key can still be used for requests that need no call to a master. */
export const recheckMs = 1000;
/** Limits the load on the masters from unauthenticated clients that send invented key ids. */
export const maxLookups = 64;

export interface AccessKey {
  readonly user: User;
  /** The secret access key. Undefined with `security.insecure`: signatures are not checked. */
  readonly secret: string | undefined;
  /** The token for `ClientPool.use`. Use it only after verifying the request's signature. */
  readonly token: string;
}

/** The identity of all requests if `security.insecure` is set. */
export const insecureKey: AccessKey = {
  user: { name: "anonymous", role: "admin", uid: 0, gid: 0, groups: [] },
  secret: undefined,
  token: "",
};

export class AccessKeys {
  readonly #masters: MasterConnection;
  readonly #quorum: QuorumWatch;
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #known = new LRUCache<string, { key: AccessKey; checkedAtMs: number }>({ max: 4096 });
  readonly #lookups = new Map<string, Promise<AccessKey | undefined>>();

  constructor(
    masters: MasterConnection,
    quorum: QuorumWatch,
    clock: Pick<Clock, "monotonicMs"> = systemClock,
  ) {
    this.#masters = masters;
    this.#quorum = quorum;
    this.#clock = clock;
  }

  /**
   * Returns the key with this id, or undefined if it is unknown, expired or revoked.
   * @throws WeirError `Unavailable` without a quorum, or if too many new ids are being looked up
   */
  async find(id: string): Promise<AccessKey | undefined> {
    const known = this.#known.get(id);
    if (known && this.#clock.monotonicMs() - known.checkedAtMs < recheckMs) return known.key;
    if (!isAccessKeyId(id)) return undefined;
    const running = this.#lookups.get(id);
    if (running !== undefined) return running;
    if (known === undefined && this.#lookups.size >= maxLookups) {
      const reason = "too many other keys are being checked. Hint: retry";
      throw new WeirError("Unavailable", `Cannot check the access key: ${reason}`);
    }
    const lookup = this.#lookUp(id).finally(() => this.#lookups.delete(id));
    this.#lookups.set(id, lookup);
    return lookup;
  }

  async #lookUp(id: string): Promise<AccessKey | undefined> {
    await this.#quorum.require();
    const checkedAtMs = this.#clock.monotonicMs();
    const options = { deadlineMs: this.#quorum.maxWaitMs, idempotent: true };
    const { key } = await this.#quorum.unlessLost(
      this.#masters.call(masterApi.findS3Key, { id }, options),
    );
    if (key === undefined) this.#known.delete(id);
    else this.#known.set(id, { key, checkedAtMs });
    return key;
  }
}
