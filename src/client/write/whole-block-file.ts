/**
 * A block file that was written whole and closed when it was opened: for a small file that is one message to the worker, in the
 * place of four.
 *
 * Invariant: nothing more is written to it, and nobody has to be told that it is over.
 */
import type { BlockFileWriter } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";

/** All that a block file is ever to have; `sync`: on disk, where the tier is one. */
export interface Whole {
  readonly content: Uint8Array;
  readonly sync: boolean;
}

export class WholeBlockFile implements BlockFileWriter {
  readonly workers: readonly WorkerId[];
  readonly length: number;

  constructor(workers: readonly WorkerId[], { content }: Whole) {
    this.workers = workers;
    this.length = content.length;
  }

  write(): Promise<void> {
    const text = "Cannot write more to a block file: it was closed with its first bytes";
    return Promise.reject(new WeirError("InvalidArgument", text));
  }

  async flush(): Promise<void> {
    // It was, before this existed.
  }

  async close(): Promise<void> {
    // What no commit names the leader's sweep of orphans drops.
  }

  async abort(): Promise<void> {
    // Nobody waits for anything.
  }
}
