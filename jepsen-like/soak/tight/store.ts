/**
 * Makes parts of the bucket slow or refusing, and records what reaches it. Each prefix is a UFS
 * mount of its own: `slow/`, `refusing/` and `data/`.
 */
import { sleep } from "../../../src/lib/clock.ts";
import { temporaryPrefix } from "../../../src/lib/reserved-names.ts";
import type { TappedAnswer, TappedRequest } from "../../../test/support/servers/s3-tap.ts";
import type { Bucket } from "../../cluster/bucket.ts";
import type { Arrival } from "./checkers.ts";

/** The clock of `time.monotonic` in programs.py. */
export const nowMs = () => Number(process.hrtime.bigint()) / 1e6;

/** Workers give up on a request after twice this time. */
const maxWaitMs = 15_000;

/** One cycle's view of the store. It replaces the hooks of the previous one. */
export class Store {
  readonly arrivals: Arrival[] = [];
  downloadedBytes = 0;
  refusedRequests = 0;
  /** The response to uploads below `refusing/`. */
  refusal: TappedAnswer | undefined;
  /** Returns the time that an upload below `slow/` takes. They pass one at a time, in order. */
  uploadMs = () => 0;
  readonly #bucket: Bucket;
  #waiting = 0;
  #lastUpload: Promise<unknown> = Promise.resolve();

  constructor(bucket: Bucket) {
    this.#bucket = bucket;
    const { tap } = bucket;
    tap.beforeCall = (request) => this.#admit(request);
    tap.onForward = (request, _, onward) =>
      onward.once("response", ({ statusCode = 500, headers }) => {
        const key = this.#keyOf(request);
        if (statusCode >= 300) return;
        if (request.method === "GET" && key.startsWith("data/"))
          this.downloadedBytes += Number(headers["content-length"] ?? 0);
        if (isUpload(request)) this.arrivals.push({ key, version: 0, atMs: nowMs() });
      });
    // The worker still waits for its response, so the object cannot have changed again.
    tap.afterCall = async (request) => {
      const [key, atMs] = [this.#keyOf(request), nowMs()];
      if (!isUpload(request) || !key.includes("/live/")) return;
      const end = Buffer.from((await bucket.read(key))?.subarray(-20) ?? []).toString();
      this.arrivals.push({ key, version: Number(/(\d+)\n\d*$/.exec(end)?.[1] ?? 0), atMs });
    };
  }

  /** Returns the requests since the last call, which the tap then forgets. */
  takeRequests(): string[] {
    const requests = this.#bucket.tap.requests.splice(0);
    return requests.map((each) => `${each.method} ${this.#keyOf(each)}${each.query}`);
  }

  async #admit(request: TappedRequest): Promise<true | TappedAnswer> {
    const key = this.#keyOf(request);
    if (!isUpload(request)) return true;
    if (key.startsWith("refusing/") && this.refusal !== undefined) {
      this.refusedRequests++;
      return this.refusal;
    }
    if (key.startsWith("slow/") && !key.includes(temporaryPrefix)) {
      this.#waiting++;
      this.#lastUpload = this.#lastUpload.then(async () => {
        const delayMs = Math.min(this.uploadMs(), maxWaitMs / this.#waiting);
        if (delayMs > 0) await sleep(delayMs);
      });
      await this.#lastUpload;
      this.#waiting--;
    }
    return true;
  }

  #keyOf({ path }: TappedRequest): string {
    return path.slice(this.#bucket.name.length + 2);
  }
}

/** Includes copies. No file of this test is large enough for a multipart upload. */
function isUpload({ method, query }: TappedRequest): boolean {
  return method === "PUT" && !/[?&](acl|tagging)\b/.test(query);
}
