/** Serves READ. */
import type { BytesTaker } from "../../../client/file-system.ts";
import { Gather } from "../../../client/read/gather.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { recycle, sharedBuffer } from "../../../lib/memory/buffer-pool.ts";
import type { KernelResponse } from "../protocol/replies.ts";
import type { ReadBody } from "../protocol/requests.ts";
import { outHeader } from "../protocol/structures.ts";
import type { ServedMount } from "./served-mount.ts";

/**
 * Tries a zero-copy read (see `FileHandle.readInPlace`). Returns false if that is not possible,
 * or if a write to the range is in flight.
 */
export function readInPlace(
  mount: ServedMount,
  node: InodeId,
  body: ReadBody,
  take: BytesTaker,
): boolean {
  const { handle, offset, size } = body;
  noteRead(mount, node, body);
  const isInTurn = !mount.order.isWritten({ file: node, from: offset, to: offset + size });
  return isInTurn && mount.own.readInPlace(handle, { offset, length: size }, take);
}

export function noteRead(
  mount: ServedMount,
  node: InodeId,
  { handle, offset, size }: ReadBody,
): void {
  mount.pages.used(node, handle);
  if (!mount.direct.has(handle)) mount.ends.read(node, offset + size);
}

export async function read(
  mount: ServedMount,
  node: InodeId,
  { handle, offset, size }: ReadBody,
): Promise<KernelResponse> {
  // A read can time out while a hung disk still has its buffer. If the buffer went back to the
  // pool, that disk could later overwrite another reply. It is therefore reused only on success.
  const buffer = sharedBuffer(outHeader.bytes + size);
  const target = buffer.subarray(outHeader.bytes, outHeader.bytes + size);
  const gather = new Gather();
  const read = () => {
    gather.clear();
    return mount.own.read(handle, target, offset, gather);
  };
  try {
    const count = await mount.order.read({ file: node, from: offset, to: offset + size }, read);
    const reply = buffer.subarray(0, outHeader.bytes + count);
    const onDone = () => {
      gather.clear();
      recycle(buffer);
    };
    return { reply, pieces: gather.piecesOf(reply), mayBeLate: gather.isStable, onDone };
  } catch (error) {
    gather.clear();
    throw error;
  }
}
