/**
 * Gives a new generation the ACL of the object that it comes from.
 *
 * Invariant: if that is impossible, it becomes private. The bucket's default ACL may be public.
 */
import { hasCode } from "../../lib/errors.ts";
import { ignoreRefusal, isRefusal } from "../../lib/ufs-failures.ts";
import type { Resource } from "./resources.ts";

/** Uniform bucket-level access can be turned on and off while a bucket is mounted. */
const probeIntervalMs = 10 * 60_000;

export class AclKeeper {
  readonly #probe: (operation: string) => Promise<boolean>;
  #warn: (() => void) | undefined;
  #latest: { readonly atMs: number; readonly hasAcls: Promise<boolean> } | undefined;

  /** `probe` tells whether the bucket has ACLs. `warn` is called for the first ACL that is lost. */
  constructor(probe: (operation: string) => Promise<boolean>, warn: () => void) {
    this.#probe = probe;
    this.#warn = warn;
  }

  /** Creates an object. Its `acl` is absent for a new file, and empty if the service showed none. */
  async create<T>(
    resource: Resource,
    operation: string,
    send: (resource: Resource, predefinedAcl?: "private") => Promise<T>,
  ): Promise<T> {
    const { acl, ...plain } = resource;
    if (!acl) return send(plain);
    try {
      if (acl.length > 0) return await send(resource);
    } catch (thrown) {
      // Public access prevention answers with the same status as a failed precondition.
      const isPublic = acl.some(({ entity }) => entity?.startsWith("all"));
      const isPrevented = isPublic && hasCode(thrown, "Stale");
      if (!isPrevented && !isRefusal(thrown)) throw thrown;
    }
    const hasAcls = await this.#hasAcls(operation).catch(ignoreRefusal);
    if (hasAcls === false) return send(plain);
    const created = await send(plain, "private").catch((thrown: unknown) => {
      // Without the probe, a bucket with uniform access shows itself by rejecting every ACL.
      if (hasAcls || !hasCode(thrown, "UfsRejected")) throw thrown;
      return undefined;
    });
    if (created === undefined) return send(plain);
    this.#warn?.();
    this.#warn = undefined;
    return created;
  }

  #hasAcls(operation: string): Promise<boolean> {
    const atMs = performance.now();
    if (this.#latest === undefined || atMs - this.#latest.atMs > probeIntervalMs) {
      this.#latest = { atMs, hasAcls: this.#probe(operation) };
      this.#latest.hasAcls.catch(() => (this.#latest = undefined));
    }
    return this.#latest.hasAcls;
  }
}
