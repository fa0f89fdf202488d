/**
 * Keeps a new file from SeaweedFS's cleanup of empty folders. A delete queues the path of its parent.
 * Some time later, the server deletes whatever is at that path and has no children, even a file.
 * S3 requests can neither see nor reliably cancel that, so a file waits until the cleanup has run.
 *
 * Each removed directory leaves an empty record in the bucket, which all workers see and the sweep
 * deletes. One more object, the flag, tells whether any record is recent enough to look for.
 *
 * Invariant: a directory is deleted only after its record exists, and after every cached answer
 * from before the flag was raised has expired.
 */
import { createHash } from "node:crypto";
import { sleep } from "../../lib/clock.ts";
import { renamesDirectory } from "../../lib/reserved-names.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { isNoSuchObject, s3Error } from "../errors.ts";
import { below } from "../object-store/keys.ts";
import type { ObjectStore } from "../object-store/store.ts";
import type { MultipartUploadsOptions } from "./multipart.ts";

const flagCacheMs = 250;
/** How long one write of the flag serves for further removals. */
const flagRenewalMs = 10_000;

type Headers = Readonly<Record<string, string | undefined>>;

export class RemovedDirectories {
  readonly #connection: MultipartUploadsOptions;
  readonly #store: Pick<ObjectStore, "putEmpty">;
  readonly #flag: string;
  readonly #raiseFlag = reusedFor(flagRenewalMs, async (operation) => {
    await this.#store.putEmpty(this.#flag, {}, operation);
    await sleep(flagCacheMs);
  });
  readonly #isFlagRaised = reusedFor(
    flagCacheMs,
    async (operation) => (await this.#remainingMs(this.#flag, operation)) > -flagRenewalMs,
  );

  constructor(connection: MultipartUploadsOptions, store: Pick<ObjectStore, "putEmpty">) {
    this.#connection = connection;
    this.#store = store;
    this.#flag = `${below(connection.root)}${renamesDirectory}/removed`;
  }

  /** Must precede the delete of `marker`, a key that ends in a slash. */
  async record(marker: string, operation: string): Promise<void> {
    await this.#store.putEmpty(this.#recordOf(marker), {}, operation);
    await this.#raiseFlag(operation);
  }

  /** Returns how long a new file at `key` must wait. */
  async delayMs(key: string, operation: string): Promise<number> {
    if (!(await this.#isFlagRaised(operation))) return 0;
    return Math.max(0, await this.#remainingMs(this.#recordOf(below(key)), operation));
  }

  #recordOf(marker: string): string {
    return `${this.#flag}-${createHash("sha256").update(marker).digest("hex")}`;
  }

  /** Returns the time until a cleanup as old as the object has run, by the server's clock. */
  async #remainingMs(Key: string, operation: string): Promise<number> {
    const { sdk, client, bucket: Bucket } = this.#connection;
    const command = new sdk.HeadObjectCommand({ Bucket, Key });
    let headers: Headers = {};
    command.middlewareStack.add(
      (next) => async (args) => {
        const result = await next(args);
        ({ headers } = result.response as { headers: Headers });
        return result;
      },
      { step: "deserialize" },
    );
    try {
      // The options make the SDK run this command's middleware; see requests.ts.
      const { LastModified } = await client.send(command, {});
      const ageMs = Date.parse(headers["date"] ?? "") - Number(LastModified);
      return cleanupMs(headers["server"]) - (ageMs > 0 ? ageMs : 0);
    } catch (thrown) {
      if (!isNoSuchObject(thrown)) ignoreRefusal(s3Error(thrown, operation));
      return -Infinity;
    }
  }
}

/** The cleanup starts within 15 s in version 4.18, and 150 s in later ones. This adds a margin. */
function cleanupMs(server = ""): number {
  return /^SeaweedFS.* 4\.18$/.test(server) ? 30_000 : 180_000;
}

/** Shares one call of `run` among the callers within `ms` of its start, unless it has failed. */
function reusedFor<T>(ms: number, run: (operation: string) => Promise<T>) {
  let latest: { readonly atMs: number; readonly result: Promise<T> } | undefined;
  return (operation: string): Promise<T> => {
    const atMs = performance.now();
    if (latest === undefined || atMs - latest.atMs >= ms) {
      latest = { atMs, result: run(operation) };
      latest.result.catch(() => (latest = undefined));
    }
    return latest.result;
  };
}
