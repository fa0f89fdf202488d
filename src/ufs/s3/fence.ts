/**
 * Keeps uploads from overwriting changes made outside Weir, using If-Match and If-None-Match. Some
 * servers ignore these headers (condition-probe.ts), so by default the object's ETag is also
 * compared just before the request.
 */
import { WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { requirePermit, s3Error, httpStatusOf } from "../errors.ts";
import type { OperationControl } from "../types.ts";

export interface Condition {
  readonly IfMatch?: string;
  readonly IfNoneMatch?: string;
}

/** The ETag to require without a comparison beforehand; undefined for a missing object. */
export interface Assumed {
  readonly etag: string | undefined;
}

/** Wraps a request that creates an object: calls `send` with the precondition headers to use. */
export type Guard = <T>(send: (condition: Condition) => Promise<T>) => Promise<T>;

/**
 * ETag formats to try in If-Match. Ceph's gateway compares the value literally, quotes included.
 */
const forms = [(etag: string) => etag, (etag: string) => `"${etag}"`];

export class Fence {
  /**
   * The ETag format in use, as an index into `forms`. Once the server has rejected every format,
   * the index is past the end and requests are sent without conditions.
   */
  #form = 0;

  /**
   * Sends a conditional request. `look` returns the current ETag, if any, or throws `Conflict`.
   * @throws WeirError `Busy` if the object keeps changing, or the error of `send`
   */
  async put<T>(
    options: OperationControl & {
      readonly look: () => Promise<string | undefined>;
      readonly assumed?: Assumed | undefined;
      readonly operation: string;
    },
    send: (condition: Condition) => Promise<T>,
  ): Promise<T> {
    // A server that has rejected the first format no longer behaves as it did in the probe.
    const assumed = this.#form === 0 ? options.assumed : undefined;
    let seen = assumed === undefined ? await options.look() : assumed.etag;
    const retry = new Retry(policies.costlyRace);
    do {
      requirePermit(options, options.operation);
      const form = this.#form;
      const written = forms[form];
      if (written === undefined) return send({});
      try {
        return await send(seen === undefined ? { IfNoneMatch: "*" } : { IfMatch: written(seen) });
      } catch (thrown) {
        const isUnsupported =
          s3Error(thrown, options.operation, options.signal).code === "NotSupported";
        if (!isUnsupported && !isPreconditionFailure(thrown)) throw thrown;
        const now = await options.look();
        if (isUnsupported) {
          requirePermit(options, options.operation);
          // Only a success shows that the condition was the unsupported part of the request.
          const response = await send({});
          this.#form = forms.length;
          return response;
        }
        // The precondition failed although the object has not changed. The server must expect
        // another ETag format, so try the next one.
        if (now !== undefined && now === seen) this.#form = Math.max(this.#form, form + 1);
        seen = now;
      }
    } while (await retry.again());
    throw new WeirError("Busy", `${options.operation}: other clients keep overwriting the object`);
  }
}

/** Returns whether an error means that the object was replaced or deleted. */
function isPreconditionFailure(thrown: unknown): boolean {
  return httpStatusOf(thrown) === 412 || (thrown as Error).name === "NoSuchKey";
}
