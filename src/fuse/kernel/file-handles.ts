/**
 * Keeps file handles (open_by_handle_at(2), and so NFS exports) within the mounted directory.
 *
 * A handle is a node id, which is easy to guess and outlives the mount (nodes.ts). It reaches this
 * process in two ways:
 *
 * 1. The kernel does not know the node, and looks up "." or ".." in it. The masters decide each time.
 * 2. The kernel still has the node, and uses it without any lookup. Another client may have moved it
 *    out of the mounted directory since. A path would have needed a recent lookup, so only nodes
 *    without one are checked.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { isControlFile } from "../control-files.ts";
import type { PosixOperations } from "../operations.ts";

/** Allows for the time between a lookup's reply and the request that uses it. */
const marginMs = 1000;
/** Forgetting a node early only costs a check. */
const maxNodes = 100_000;

type Files = Pick<PosixOperations["files"], "getStatus" | "isWithin">;

/**
 * Answers a LOOKUP of "." or "..". The kernel needs no search permission for these.
 * @throws WeirError `NotFound`, which the kernel reports as ESTALE
 */
export async function lookUpHandle(
  files: Files,
  node: InodeId,
  name: "." | "..",
): Promise<FileStatus> {
  if (await files.isWithin(node, rootInodeId, { fresh: true })) {
    const status = await files.getStatus(node);
    // The mounted directory has another id outside the mount, which is not a node.
    if (status.inode === node)
      return name === "." ? status : lookUpHandle(files, status.parent ?? node, ".");
  }
  throw new WeirError("NotFound", `Cannot find inode ${node}: it is not in this mount`);
}

/** Checks the nodes that the kernel has kept, on a mount of a subdirectory. */
export class KeptNodes {
  readonly #files: Files;
  readonly #nameMs: number;
  readonly #clock: Clock;
  /** The monotonic time until which each node needs no check. */
  readonly #untilMs = lru<InodeId, number>(maxNodes);

  /** `nameMs` is the longest time for which the kernel caches a name. */
  constructor(files: Files, nameMs: number, clock: Clock) {
    this.#files = files;
    this.#nameMs = nameMs;
    this.#clock = clock;
  }

  /** Records that the inode was just found in the mounted directory. */
  found(inode: InodeId): void {
    this.#untilMs.set(inode, this.#clock.monotonicMs() + this.#nameMs + marginMs);
  }

  needsCheck(node: InodeId): boolean {
    if (node === rootInodeId || isControlFile(node)) return false;
    return this.#clock.monotonicMs() >= (this.#untilMs.peek(node) ?? 0);
  }

  /** @throws WeirError `Stale` if the node has been moved out of the mounted directory */
  async check(node: InodeId): Promise<void> {
    if (await this.#files.isWithin(node, rootInodeId)) {
      this.found(node);
      return;
    }
    // A removed directory can still be a working directory, and has its own errors.
    const status = await this.#files.getStatus(node).catch(undefinedOn("NotFound"));
    if (status === undefined || status.nlink === 0) return;
    throw new WeirError("Stale", `Cannot use inode ${node}: it has left the mounted directory`);
  }
}
