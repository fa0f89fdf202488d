/** Serves READ. */
import type { ReadPlan } from "../../../client/executor/read-plan.ts";
import { recycle, sharedBuffer } from "../../../lib/memory/buffer-pool.ts";
import { emptyReply, type KernelResponse } from "../protocol/replies.ts";
import type { Header, ReadBody } from "../protocol/requests.ts";
import { outHeader } from "../protocol/structures.ts";
import type { ServedMount } from "./served-mount.ts";

/**
 * Replies from the read's plan if it has one. Otherwise the handle copies the bytes, as it must while
 * this client writes the file: a data thread's reply could be overtaken by a write (read-order.ts).
 *
 * The request stays in flight until the thread is done. A handover could otherwise see no work left,
 * and exit before the kernel has the reply.
 */
export async function read(
  mount: ServedMount,
  { node, unique }: Header,
  { handle, offset, size }: ReadBody,
): Promise<KernelResponse> {
  mount.pages.used(node, handle);
  if (!mount.direct.has(handle)) mount.ends.read(node, offset + size);
  const range = { file: node, from: offset, to: offset + size };
  let plan = undefined as ReadPlan | undefined;
  try {
    await mount.order.read(range, async () => {
      plan?.discard();
      plan = await mount.own.plan(handle, { offset, length: size });
    });
    if (plan !== undefined && (await mount.device.sendPlan(unique, plan)))
      return { reply: emptyReply, sentBytes: plan.length };
  } finally {
    plan?.release();
  }
  const buffer = sharedBuffer(outHeader.bytes + size);
  const onDone = () => recycle(buffer);
  try {
    const target = buffer.subarray(outHeader.bytes);
    const count = await mount.order.read(range, () => mount.own.read(handle, target, offset));
    return { reply: buffer.subarray(0, outHeader.bytes + count), onDone };
  } catch (error) {
    onDone();
    throw error;
  }
}
