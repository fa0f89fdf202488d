/** The arguments and outcomes that all write-back actions share. executor.ts describes an attempt. */
import { pickVersion } from "../../rpc/inode-rules/object-versions.ts";
import type { WriteId } from "../../lib/ids.ts";
import type { ObjectVersion } from "../../rpc/protocol/conflicts.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import type { ByteRange, OperationControl, UnderFileSystem } from "../../ufs/types.ts";
import type { ReadObject } from "../read/layout-source.ts";
import type { BaseChecks, Seen } from "./base-checks.ts";
import type { Rights } from "../../rpc/inode-rules/rights.ts";

export type ActionOf<K extends UfsAction["kind"]> = Extract<UfsAction, { kind: K }>;
export type Outcome = Partial<
  Omit<Extract<TaskResult, { kind: "ufsDone" }>, "kind" | "taskId" | "op">
>;
export interface Attempt extends OperationControl {
  readonly signal: AbortSignal;
  /** The masters store the checksum of an upload to a local UFS. */
  readonly reportsChecksums?: boolean | undefined;
}

export interface FileSources {
  /**
   * Reads a whole file. `lost` is the write id of data known to be lost: any of its bytes that
   * cannot be read are returned as zeros instead of failing the read. Without `lost`, the sorted
   * ranges `omitted` are skipped. `readObject` replaces the caches for the bytes of the UFS object.
   */
  readonly readFile: (
    layout: FileLayout,
    signal: AbortSignal,
    lost?: WriteId,
    omitted?: readonly ByteRange[],
    readObject?: ReadObject,
    isLent?: boolean,
  ) => AsyncIterable<Uint8Array>;
  readonly holeBytesOf: (layout: FileLayout, signal: AbortSignal) => Promise<number>;
}

export interface ActionContext {
  readonly ufs: UnderFileSystem;
  readonly checks: BaseChecks;
  readonly attempt: Attempt;
  readonly files: FileSources;
}

export const skipped: Outcome = { skipped: true };

export function occupied(path: string): Outcome {
  return { obstacle: { reason: "occupied", path } };
}

export function otherRights(path: string, rights: Rights): Outcome {
  return { obstacle: { reason: "otherRights", path, rights } };
}

export function versionOf(seen: Seen): ObjectVersion | undefined {
  return seen.kind === "directory" || seen.kind === "symlink" ? undefined : pickVersion(seen);
}

/** Returns the callback for a write, and an object in which it leaves the store's time. */
export function storeTime() {
  const written: { writtenSec?: number } = {};
  return { written, onWritten: (sec: number) => void (written.writtenSec = sec) };
}

/** Reports when a marker was written, so that a listing of its tree need not read it. */
export function markerTime({ writtenSec }: { writtenSec?: number }): Outcome | undefined {
  return writtenSec === undefined ? undefined : { markerSec: writtenSec };
}
