/**
 * Remembers which data files match their checksums, so that FUSE passthrough can hand them to the
 * kernel, which verifies nothing.
 *
 * Invariant: a verification holds until the file's ctime changes or this process ends.
 */
import { stat } from "node:fs/promises";
import type { ReplicaChecks } from "../block-files/replica-checks.ts";
import type { BlockFile } from "../block-files/block-file.ts";

export interface Stamp extends Pick<BlockFile, "directory" | "path"> {
  /** `st_ino` */
  readonly fileId: number;
  readonly size: number;
  readonly ctimeNs: bigint;
}

export class VerifiedFiles {
  readonly #checks: Pick<ReplicaChecks, "check">;
  readonly #stamps = new WeakMap<BlockFile, Stamp>();

  constructor(checks: Pick<ReplicaChecks, "check">) {
    this.#checks = checks;
  }

  /** Returns the data file if it is unchanged since its verification. Never rejects. */
  async current(blockFile: BlockFile): Promise<Stamp | undefined> {
    const known = this.#stamps.get(blockFile);
    const now = known && (await stampOf(blockFile));
    if (now === undefined || blockFile.dropped || blockFile.path !== known!.path) return undefined;
    return now.fileId === known!.fileId && now.ctimeNs === known!.ctimeNs ? known : undefined;
  }

  /** Call when this worker has just written a file whose content it has verified. Never rejects. */
  async note(blockFile: BlockFile): Promise<void> {
    const stamp = await stampOf(blockFile);
    if (stamp !== undefined) this.#stamps.set(blockFile, stamp);
  }

  /** Call after a move, which verifies what it copies. Never rejects. */
  async moved(blockFile: BlockFile): Promise<void> {
    if (this.#stamps.has(blockFile)) await this.note(blockFile);
  }

  /** Reads a whole block file. @throws the reason of `signal`; disk errors */
  async verify(blockFile: BlockFile, signal: AbortSignal): Promise<void> {
    // Stamp first, so that a write during the check ends the verification.
    const stamp = await stampOf(blockFile);
    await this.#checks.check(blockFile, async () => signal.throwIfAborted());
    // A move ends the check early.
    if (stamp?.path === blockFile.path) this.#stamps.set(blockFile, stamp);
  }
}

async function stampOf({ directory, path }: BlockFile): Promise<Stamp | undefined> {
  const found = await directory.call(() => stat(path, { bigint: true })).catch(() => undefined);
  if (found === undefined) return undefined;
  const { ino, size, ctimeNs } = found;
  return { directory, path, fileId: Number(ino), size: Number(size), ctimeNs };
}
