/**
 * Tells an object from a later one with the same bytes, and thus the same ETag, by its time. This
 * covers changes whose client has not looked the name up in the bucket, such as those of a mount.
 */
import type { Clock } from "../../lib/clock.ts";
import type { Position } from "../../lib/ids.ts";
import { isObjectStoreUri } from "../../lib/s3-limits.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import type { PointReader } from "../metastore/types.ts";
import type { StateEvent } from "../state/core/context.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import { type Link, type Mount, type WritebackOp, writebackOp } from "../state/core/model.ts";
import { mountOf } from "../state/core/queries.ts";
import { baseOf, sourceNameOf, targetNameOf } from "../state/writeback/base-versions.ts";

/** S3 refuses requests from a clock that differs by more than this. */
const maxSkewSec = 900;

interface ObjectTimesOptions {
  readonly reader: PointReader;
  readonly clock: Clock;
}

/** Returns the base version of a name of `op`, with `laterTimes` if it is in a bucket. */
export function expectedBase(
  { reader, clock }: ObjectTimesOptions,
  { mountId, queuedAt }: WritebackOp,
  link: Link,
): BaseVersion {
  const base = baseOf(reader, link);
  const mount = mountOf(reader, mountId);
  if (queuedAt === undefined || !hasBucket(mount)) return base;
  const toSec = Math.ceil(clock.wallMs() / 1000) + maxSkewSec;
  return { ...base, laterTimes: { from: queuedAt, toSec } };
}

/** Returns for how long a new object would still get this time, which is at most a second. */
export function ambiguityMs({ sec, nsec }: Timestamp, wallMs: number): number {
  // A fraction of a second comes from Weir's metadata, which another program's object lacks.
  const leftMs = nsec === 0 ? (sec + 1) * 1000 - wallMs : 0;
  return leftMs > 0 && leftMs <= 1000 ? leftMs : 0;
}

/** Delays the response to a change of an object until a later write would get another time. */
export class RecentObjects {
  readonly #options: ObjectTimesOptions;
  /** The object's time by the position of the command, for commands of the current second. */
  readonly #times = new Map<number, Timestamp>();

  constructor(options: ObjectTimesOptions) {
    this.#options = options;
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    const { reader, clock } = this.#options;
    const isRecent = (time: Timestamp) => ambiguityMs(time, clock.wallMs()) > 0;
    for (const [position, time] of this.#times) {
      if (isRecent(time)) break;
      this.#times.delete(position);
    }
    for (const event of events) {
      if (event.kind !== "writebackOpQueued" || !hasBucket(mountOf(reader, event.mount))) continue;
      const op = reader.read(writebackOp, writebackOpKey(event.mount, event.op));
      if (op === undefined || !["delete", "rename", "persist"].includes(op.action.kind)) continue;
      for (const link of [sourceNameOf(op), targetNameOf(op)]) {
        const time = baseOf(reader, link).object?.mtime;
        if (time !== undefined && isRecent(time)) this.#times.set(event.position, time);
      }
    }
  }

  /** Returns the delay for the response to the `count` commands that begin at `position`. */
  waitMs(position: Position, count: number): number {
    for (let i = 0; i < count && this.#times.size > 0; i++) {
      const time = this.#times.get(position + i);
      if (time !== undefined) return ambiguityMs(time, this.#options.clock.wallMs());
    }
    return 0;
  }
}

function hasBucket(mount: Mount | undefined): mount is Mount {
  return mount !== undefined && (mount.layers ?? [mount]).some(({ uri }) => isObjectStoreUri(uri));
}
