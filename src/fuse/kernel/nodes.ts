/**
 * Encodes FUSE node ids. The low bits are the inode id, which is never reused, so LOOKUP and FORGET
 * need no table. The high bits are a generation, usually 0 (see passthrough.ts).
 */
import type { InodeId } from "../../lib/ids.ts";

export interface Node {
  readonly inode: InodeId;
  readonly generation: number;
}

/**
 * Number of bits of the inode id that are stored in the upper 32 bits of a node id. Together with
 * the lower 32 bits, that makes the 53 bits of a JavaScript safe integer.
 */
const inodeBits = 21;
export const generations = 2 ** (32 - inodeBits);

export function readNode(message: Buffer, offset: number): Node {
  const high = message.readUInt32LE(offset + 4);
  const inode = message.readUInt32LE(offset) + (high % 2 ** inodeBits) * 2 ** 32;
  return { inode: inode as InodeId, generation: high >>> inodeBits };
}

export function writeNode(reply: Buffer, offset: number, { inode, generation }: Node): void {
  reply.writeUInt32LE(inode % 2 ** 32, offset);
  const high = Math.floor(inode / 2 ** 32) + generation * 2 ** inodeBits;
  reply.writeUInt32LE(high, offset + 4);
}
