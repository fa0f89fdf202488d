/**
 * Finds out whether a server enforces the conditions of PutObject. Many accept the headers and
 * ignore them, so only trying them on a hidden object can tell.
 *
 * Invariant: a condition counts as enforced only if a request that meets it has succeeded, and one
 * that violates it has got 412.
 */
import { randomBytes } from "node:crypto";
import { timeoutSignal } from "../../lib/clock.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { httpStatusOf } from "../errors.ts";
import { below } from "../object-store/keys.ts";
import { fingerprintOf, isUsableEtag } from "../object-store/responses.ts";
import type { PutCondition } from "../object-store/store.ts";
import type { Condition } from "./fence.ts";
import type { MultipartUploadsOptions } from "./multipart.ts";

/** A write waits for the probe, and must still have time for its own requests. */
const probeTimeoutMs = 4000;
/** Delay before a probe that was refused or interrupted is repeated. */
const retryMs = 600_000;
const wrongEtag = "f".repeat(32);

export class ConditionProbe {
  readonly #connection: MultipartUploadsOptions;
  #enforced: Promise<readonly PutCondition[]> | undefined;
  #expiresMs = Infinity;

  constructor(connection: MultipartUploadsOptions) {
    this.#connection = connection;
  }

  /** Probes the server on first use. Never rejects. */
  async enforces(condition: PutCondition): Promise<boolean> {
    if (this.#enforced === undefined || this.#connection.nowMs() >= this.#expiresMs) {
      this.#expiresMs = Infinity;
      this.#enforced = this.#probe();
    }
    return (await this.#enforced).includes(condition);
  }

  async #probe(): Promise<PutCondition[]> {
    const { sdk, client, bucket: Bucket, root, nowMs } = this.#connection;
    // The sweeper deletes a name of this form if it is left behind.
    const Key = `${below(root)}${temporaryPrefix}${randomBytes(8).toString("hex")}`;
    const control = { abortSignal: timeoutSignal(probeTimeoutMs) };
    const put = (condition: Condition) =>
      client.send(
        new sdk.PutObjectCommand({ Bucket, Key, Body: Buffer.alloc(0), ...condition }),
        control,
      );
    const fails = (condition: Condition) =>
      put(condition).then(
        () => false,
        (thrown: unknown) => {
          if (httpStatusOf(thrown) !== 412) throw thrown;
          return true;
        },
      );
    const enforced: PutCondition[] = [];
    try {
      const { ETag = "" } = await put({ IfNoneMatch: "*" });
      try {
        if (await fails({ IfNoneMatch: "*" })) enforced.push("ifNoneMatch");
        const isStrict = isUsableEtag(ETag) && (await fails({ IfMatch: wrongEtag }));
        if (isStrict && !(await fails({ IfMatch: fingerprintOf(ETag) }))) enforced.push("ifMatch");
      } finally {
        const removal = new sdk.DeleteObjectCommand({ Bucket, Key });
        await client
          .send(removal, { abortSignal: timeoutSignal(probeTimeoutMs / 2) })
          .catch(() => undefined);
      }
    } catch {
      this.#expiresMs = nowMs() + retryMs;
    }
    return enforced;
  }
}
