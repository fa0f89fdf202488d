/**
 * Write-back tells an object from a later one with the same bytes by its time, which a bucket gives
 * in whole seconds. A change must therefore not take effect during the second of its object.
 */
import { isObjectStoreUri } from "../../../lib/s3-limits.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { StateEvent } from "../core/context.ts";
import { writebackOpKey } from "../core/keys.ts";
import { type Mount, writebackOp } from "../core/model.ts";
import { mountOf } from "../core/queries.ts";
import { baseOf, sourceNameOf, targetNameOf } from "./base-versions.ts";

/** Returns for how long a new object would still get this time, which is at most a second. */
export function ambiguityMs({ sec, nsec }: Timestamp, wallMs: number): number {
  // A fraction of a second comes from Weir's metadata, which another program's object lacks.
  const leftMs = nsec === 0 ? (sec + 1) * 1000 - wallMs : 0;
  return leftMs > 0 && leftMs <= 1000 ? leftMs : 0;
}

/** Returns how long the request that caused `events` must be postponed, or 0. */
export function postponementMs(
  reader: PointReader,
  events: readonly StateEvent[],
  now: Timestamp,
): number {
  const wallMs = now.sec * 1000 + Math.floor(now.nsec / 1_000_000);
  for (const event of events) {
    if (event.kind !== "writebackOpQueued" || !hasBucket(mountOf(reader, event.mount))) continue;
    const op = reader.read(writebackOp, writebackOpKey(event.mount, event.op));
    if (op === undefined || !["delete", "rename", "persist"].includes(op.action.kind)) continue;
    for (const link of [sourceNameOf(op), targetNameOf(op)]) {
      const { object, uploads } = baseOf(reader, link);
      for (const version of [object, ...uploads]) {
        const leftMs = version === undefined ? 0 : ambiguityMs(version.mtime, wallMs);
        if (leftMs > 0) return leftMs;
      }
    }
  }
  return 0;
}

export function hasBucket(mount: Mount | undefined): boolean {
  return mount !== undefined && (mount.layers ?? [mount]).some(({ uri }) => isObjectStoreUri(uri));
}
