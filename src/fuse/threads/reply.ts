/**
 * Answers a READ from its pieces: reads them, verifies them, and writes the reply to /dev/fuse. Any
 * thread of the process can do that.
 *
 * A thread may crash just before or after its write, so the main thread then sends the reply again.
 * The kernel never reuses a request's id, and refuses a second reply with ENOENT.
 */
import { writevSync } from "node:fs";
import {
  type Fault,
  isStored,
  type Piece,
  prepareDiskReads,
  readPieces,
} from "../../client/executor/pieces.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { loadCLibrary } from "../../lib/os/libc.ts";
import { headerFor } from "../kernel/protocol/replies.ts";
import { Splicer } from "../kernel/splicer.ts";

/** Below this, a copy costs less than the third system call of a splice. */
const minSplicedBytes = 32 * 1024;

/** A pending request, and the descriptor through which it was read. */
export interface Addressee {
  readonly device: number;
  readonly unique: number;
}

/**
 * Sends the reply, or nothing if there is a fault. `splicer` must belong to the calling thread.
 * @throws WeirError `InvalidArgument` if the kernel rejects the reply
 */
export function sendPieces(
  { device, unique }: Addressee,
  pieces: readonly Piece[],
  splicer: Splicer | undefined,
): Fault | undefined {
  const only = pieces.length === 1 ? pieces[0]! : 0;
  // Bytes that need verifying are copied anyway, and then exactly those are sent.
  const isSpliced =
    isStored(only) &&
    only.crcs === undefined &&
    only.inMemory &&
    only.length >= minSplicedBytes &&
    splicer?.send(device, headerFor(unique, only.length), only) === true;
  if (isSpliced) return undefined;
  const chunks = readPieces(pieces);
  if (!Array.isArray(chunks)) return chunks;
  const length = chunks.reduce((sum, chunk) => sum + chunk.length, 0);
  try {
    writevSync(device, [headerFor(unique, length), ...chunks]);
  } catch (thrown) {
    // Any other error means that the request is no longer pending.
    if ((thrown as NodeJS.ErrnoException).code === "EINVAL")
      throw toWeirError(thrown, "Cannot reply to the kernel");
  }
  return undefined;
}

export type ReplyFunctions = ReturnType<typeof replyFunctions>;

/** Returns the function with which a mount's data thread replies. */
export function replyFunctions({ logger }: { readonly logger: Logger }) {
  const ready = prepareDiskReads()
    .then(loadCLibrary)
    .then(
      (library) => new Splicer(library, logger),
      () => undefined,
    );
  return {
    reply: (to: Addressee, pieces: readonly Piece[]) =>
      ready.then((splicer) => sendPieces(to, pieces, splicer)),
  };
}
