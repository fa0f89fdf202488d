/** Counts what jobs read and write, for the worker's traffic reports. */
import { ActivityCounters, type CountedFile } from "../../rpc/activity-counters.ts";
import { MountCounters } from "../../rpc/mount-counters.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { MountId } from "../../lib/ids.ts";
import type { JobOptions } from "../jobs/attempt.ts";

type JobFiles = Pick<JobOptions, "readFile" | "readRange" | "generations" | "onStored">;

interface Input {
  readonly file: CountedFile;
  /** The mount whose UFS would have served the read without Weir. */
  readonly ufsMount: MountId | undefined;
}

export class JobTraffic {
  /** Since the start. */
  readBytes = 0;
  /** The counts that are not reported yet. */
  readonly byMount = new MountCounters();
  readonly byFile = new ActivityCounters();

  /** Returns the same access to files, which counts toward the user `uid`. */
  of(uid: number, { readFile, readRange, generations }: JobFiles): JobFiles {
    return {
      readFile: (...call) => this.#counted(uid, inputOf(call[0]), readFile(...call)),
      readRange: (...call) => this.#counted(uid, inputOf(call[0]), readRange(...call)),
      generations: {
        with: (...call) => generations.with(...call),
        select: (...call) => generations.select(...call),
        read: (...call) => {
          const [{ blockFile, mountId, size }] = call;
          const file = { inode: blockFile.inode, mountId };
          const ufsMount = size > 0 ? mountId : undefined;
          return this.#counted(uid, { file, ufsMount }, generations.read(...call));
        },
      },
      onStored: (inode, bytes) => this.byFile.add("writtenBytes", uid, { inode }, bytes),
    };
  }

  async *#counted(uid: number, { file, ufsMount }: Input, content: AsyncIterable<Uint8Array>) {
    if (ufsMount !== undefined) this.byMount.of(ufsMount).readRequests++;
    for await (const chunk of content) {
      this.readBytes += chunk.length;
      this.byFile.add("readBytes", uid, file, chunk.length);
      if (ufsMount !== undefined) this.byMount.of(ufsMount).readBytes += chunk.length;
      yield chunk;
    }
  }
}

function inputOf({ ufs, status }: FileLayout): Input {
  const isInUfs = status.persistence === "persisted" && status.size > 0;
  return { file: status, ufsMount: isInUfs ? ufs?.mountId : undefined };
}
