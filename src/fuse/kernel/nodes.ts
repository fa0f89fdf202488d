/**
 * Encodes FUSE node ids. The low bits are the inode id. Inode ids are never reused, so there is no
 * need to track which nodes the kernel knows. The high bits are a generation number, usually 0,
 * that passthrough.ts increments to give an inode a fresh node id. The root alias of attach.ts is
 * another generation of the root.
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
export const rootAliasGeneration = 1;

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
