/** The cluster for the "bytes" workload: small tiers, a local UFS and a bucket. */
import { remoteMount, withThreads } from "../data-threads.ts";
import { lacks } from "../lacks.ts";
import type { Setup } from "../world.ts";
import { blockSizeBytes } from "./generator.ts";

/** Deadline of one operation of a client. */
const operationTimeoutMs = 10_000;
/** Time limit for one API call, which may consist of several operations. */
export const stuckMs = 3 * operationTimeoutMs;

export const localMount = "/files";
export const bucketMount = "/bucket";
export const mounts = lacks("s3") ? [localMount] : [localMount, bucketMount];

const mebibyte = 2 ** 20;

export function setupFor(clients: number): Setup {
  return {
    workers: 3,
    // Barely more than the dirty data, so that workers evict constantly and sometimes fill up.
    quotaBytes: { MEM: clients * mebibyte, SSD: clients * 2 * mebibyte },
    mountsBucket: !lacks("s3"),
    // Non-root users get libfuse 2, which splits one system call into several requests.
    mounted: (client) => client % 3 === 2 && !lacks("fuse") && !lacks("netns"),
    mountEnvironment: (client) => (client % 6 === 2 ? remoteMount : {}),
    settings: {
      // Short enough to expire during a short run.
      master: { workerTimeoutMs: 4000, retiredGraceMs: 5000 },
      worker: { heartbeatMs: 500, blockSizeBytes, ...withThreads },
      client: { operationTimeoutMs, ...withThreads },
      // Keep names on the mount as fresh as they are for other clients.
      fuse: { kernelCacheMs: 0 },
    },
  };
}
