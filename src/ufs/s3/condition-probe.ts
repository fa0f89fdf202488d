/**
 * Finds out whether a server enforces conditions on the target of PutObject or CopyObject. Many
 * accept the headers and ignore them, so only trying them on a hidden object can tell.
 *
 * A probe runs when a worker first needs its result. At mount time it would write to buckets that
 * are only read, and a stored result would outlive the server that was tested. Deletes are not
 * probed: they must compare the object's time, for which there is no condition.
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
import { deleteProbeObject } from "./probe-object.ts";
import { copySource } from "./requests.ts";

/** A write waits for the probe, and must still have time for its own requests. */
const probeTimeoutMs = 4000;
/** Delay before a probe that was refused or interrupted is repeated. */
const retryMs = 600_000;
const wrongEtag = "f".repeat(32);

export class ConditionProbe {
  readonly #connection: MultipartUploadsOptions;
  readonly #request: "put" | "copy";
  #enforced: Promise<readonly PutCondition[]> | undefined;
  #expiresMs = Infinity;

  constructor(connection: MultipartUploadsOptions, request: "put" | "copy") {
    this.#request = request;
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
    const newObject = () => ({
      Key: `${below(root)}${temporaryPrefix}${randomBytes(8).toString("hex")}`,
      versionIds: [] as (string | undefined)[],
    });
    const [source, target] = [newObject(), newObject()];
    const control = { abortSignal: timeoutSignal(probeTimeoutMs) };
    const put = async (condition: Condition, { Key, versionIds } = target) => {
      const object = { Bucket, Key, Body: Buffer.alloc(0), ...condition };
      const made = await client.send(new sdk.PutObjectCommand(object), control);
      versionIds.push(made.VersionId);
      return made.ETag;
    };
    const copy = async (condition: Condition) => {
      const object = { Bucket, Key: target.Key, CopySource: copySource(Bucket, source.Key) };
      const made = await client.send(
        new sdk.CopyObjectCommand({ ...object, ...condition }),
        control,
      );
      target.versionIds.push(made.VersionId);
      return made.CopyObjectResult?.ETag;
    };
    const write = this.#request === "put" ? put : copy;
    const fails = (condition: Condition) =>
      write(condition).then(
        () => false,
        (thrown: unknown) => {
          if (httpStatusOf(thrown) !== 412) throw thrown;
          return true;
        },
      );
    const enforced: PutCondition[] = [];
    try {
      if (this.#request === "copy") await put({}, source);
      const etag = (await write({ IfNoneMatch: "*" })) ?? "";
      if (await fails({ IfNoneMatch: "*" })) enforced.push("ifNoneMatch");
      const isStrict = isUsableEtag(etag) && (await fails({ IfMatch: wrongEtag }));
      if (isStrict && !(await fails({ IfMatch: fingerprintOf(etag) }))) enforced.push("ifMatch");
    } catch {
      this.#expiresMs = nowMs() + retryMs;
    }
    await Promise.all(
      [source, target].map((each) =>
        deleteProbeObject(this.#connection, each.Key, each.versionIds),
      ),
    );
    return enforced;
  }
}
