/** Serves READ. */
import { ReadPlan } from "../../../client/executor/read-plan.ts";
import type { Planned } from "../../../client/file-system.ts";
import { recycle, sharedBuffer } from "../../../lib/memory/buffer-pool.ts";
import type { FileRange } from "../../read-order.ts";
import { emptyReply, type KernelResponse } from "../protocol/replies.ts";
import type { Header, ReadBody } from "../protocol/requests.ts";
import { outHeader } from "../protocol/structures.ts";
import type { ServedMount } from "./served-mount.ts";

/**
 * Replies from the read's plan if it has one, and otherwise has the handle copy the bytes. While this
 * client writes the file, a plan must run at once, or a write could overtake its reply (read-order.ts).
 */
export function read(
  mount: ServedMount,
  { node, unique }: Header,
  { handle, offset, size }: ReadBody,
): KernelResponse | Promise<KernelResponse> {
  mount.pages.used(node, handle);
  if (!mount.direct.has(handle)) mount.ends.read(node, offset + size);
  const range = { file: node, from: offset, to: offset + size };
  const planned = mount.order.isWritten(range)
    ? undefined
    : mount.own.plan(handle, { offset, length: size });
  if (planned instanceof ReadPlan && mount.device.sendAtOnce(unique, planned)) {
    planned.release();
    return { reply: emptyReply, sentBytes: planned.length };
  }
  return readLater(mount, { unique, handle, range }, planned);
}

/**
 * The request stays in flight until a data thread is done with it. A handover could otherwise see no
 * work left, and exit before the kernel has the reply.
 */
async function readLater(
  mount: ServedMount,
  { unique, handle, range }: { unique: number; handle: number; range: FileRange },
  planned: Planned,
): Promise<KernelResponse> {
  const plan = planned instanceof Promise ? await planned : planned;
  try {
    if (plan?.isStable !== true || mount.order.isWritten(range)) plan?.discard();
    else if (await mount.device.sendPlan(unique, plan))
      return { reply: emptyReply, sentBytes: plan.length };
  } finally {
    plan?.release();
  }
  const buffer = sharedBuffer(outHeader.bytes + range.to - range.from);
  const onDone = () => recycle(buffer);
  try {
    const target = buffer.subarray(outHeader.bytes);
    const count = await mount.order.read(range, () => mount.own.read(handle, target, range.from));
    return { reply: buffer.subarray(0, outHeader.bytes + count), onDone };
  } catch (error) {
    onDone();
    throw error;
  }
}
