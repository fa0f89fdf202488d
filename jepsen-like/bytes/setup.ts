/** What the "bytes" workload runs on: workers with small tiers, over a local store and a bucket. */
import { lacks } from "../lacks.ts";
import type { Setup } from "../world.ts";
import { blockSizeBytes } from "./generator.ts";

/** Deadline of one operation of a client. */
const operationTimeoutMs = 10_000;
/** Of one call, with all that it consists of. */
export const stuckMs = 3 * operationTimeoutMs;

export const localMount = "/files";
export const bucketMount = "/bucket";
export const mounts = lacks("s3") ? [localMount] : [localMount, bucketMount];

const mebibyte = 2 ** 20;

export function setupFor(clients: number): Setup {
  return {
    workers: 3,
    // Less than a worker has use for, and not much more than it has to keep: it evicts all the time, and now and then is full.
    quotaBytes: { MEM: clients * mebibyte, SSD: clients * 2 * mebibyte },
    mountsBucket: !lacks("s3"),
    // Through libfuse 2, which others than root have, a call of a program is several.
    mounted: (client) => client % 3 === 2 && !lacks("fuse") && !lacks("netns"),
    settings: {
      // Short silences and graces, so that a short run sees their ends.
      master: { workerTimeoutMs: 4000, retiredGraceMs: 5000 },
      worker: { heartbeatMs: 500, blockSizeBytes },
      client: { operationTimeoutMs },
      // Names are no older on the mount than for other clients.
      fuse: { kernelCacheMs: 0 },
    },
  };
}
