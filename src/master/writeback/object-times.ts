/**
 * Tells an object from a later one with the same bytes, and thus the same ETag, by its time. This
 * covers changes whose client has not looked the name up in the bucket, such as those of a mount.
 */
import type { Clock } from "../../lib/clock.ts";
import { isLater } from "../../rpc/inode-rules/relatime.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Link, WritebackOp } from "../state/core/model.ts";
import { inodeOf, mountOf } from "../state/core/queries.ts";
import { baseOf, sourceNameOf } from "../state/writeback/base-versions.ts";
import { firstChangeOf, hasBucket } from "../state/writeback/recent-objects.ts";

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
  if (queuedAt === undefined || !hasBucket(mountOf(reader, mountId))) return base;
  const toSec = Math.ceil(clock.wallMs() / 1000) + maxSkewSec;
  return { ...base, laterTimes: { from: queuedAt, toSec } };
}

/**
 * Like `expectedBase`, for the object of the file that `op` uploads, moves or updates. An object that
 * follows the file's first change is another program's, whatever was done to the file since.
 */
export function expectedOwnBase(options: ObjectTimesOptions, op: WritebackOp): BaseVersion {
  const file = op.action.inode && inodeOf(options.reader, op.action.inode);
  const first = file && firstChangeOf(options.reader, file);
  const queuedAt = first && op.queuedAt && isLater(op.queuedAt, first) ? first : op.queuedAt;
  return expectedBase(options, { ...op, queuedAt }, sourceNameOf(op));
}
