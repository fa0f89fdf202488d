/**
 * Conditional requests that create an object. The caller's `look` compares the key with the
 * expected version right before the request, which is all the protection there is on a server that
 * ignores conditions. Other servers refuse the request if the key has changed since that look.
 */
import { WeirError } from "../../lib/errors.ts";
import { needPermit, s3Error } from "../errors.ts";
import type { Going } from "../types.ts";

export interface Condition {
  readonly IfMatch?: string;
  readonly IfNoneMatch?: string;
}

/** Sends the request that creates an object, with the condition that applies to it. */
export type Guard = <T>(send: (condition: Condition) => Promise<T>) => Promise<T>;

/** Others may write the same key from outside, whoever is permitted. */
const maxAttempts = 5;

/** How stores want the etag: Ceph's gateway compares it as it is written, with quotes if it has some. */
const forms = [(etag: string) => etag, (etag: string) => `"${etag}"`];

export class Fence {
  /** Of `forms`; beyond them, the store is asked without conditions. */
  #form = 0;

  /**
   * `look` says the etag of what is there, undefined for nothing, or throws `Conflict`.
   * @throws WeirError `Busy` when others write it again and again; what `send` throws otherwise
   */
  async put<T>(
    of: Going & {
      readonly look: () => Promise<string | undefined>;
      readonly operation: string;
    },
    send: (condition: Condition) => Promise<T>,
  ): Promise<T> {
    let seen = await of.look();
    for (let attempt = 1; attempt <= maxAttempts; attempt++) {
      needPermit(of, of.operation);
      const form = this.#form;
      const written = forms[form];
      if (written === undefined) return send({});
      try {
        return await send(seen === undefined ? { IfNoneMatch: "*" } : { IfMatch: written(seen) });
      } catch (thrown) {
        const isUnknown = s3Error(thrown, of.operation, of.signal).code === "NotSupported";
        if (!isUnknown && !isOther(thrown)) throw thrown;
        const now = await of.look();
        if (isUnknown) this.#form = forms.length;
        // What it refuses is what it has: it does not understand.
        else if (now !== undefined && now === seen) this.#form = Math.max(this.#form, form + 1);
        seen = now;
      }
    }
    throw new WeirError("Busy", `${of.operation}: others write it again and again`);
  }
}

/** Whether the store says that something else is there, or nothing any more. */
function isOther(thrown: unknown): boolean {
  const { name, $metadata } = thrown as {
    readonly name?: unknown;
    readonly $metadata?: { readonly httpStatusCode?: number };
  };
  return $metadata?.httpStatusCode === 412 || name === "NoSuchKey";
}
