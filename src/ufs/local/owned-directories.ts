/**
 * Temporarily adds owner permissions to read-only directories that the process owns, such as those
 * extracted from archives, so that their entries can be changed. Root does not need this.
 *
 * Invariants
 * 1. Concurrent changes to a directory share one chmod. The last to finish restores the mode.
 * 2. A mode that someone else set in the meantime is preserved.
 *
 * A crash leaves the added permissions in place. If two processes change one directory, one may
 * restore the mode too early; the other then fails with EACCES and its caller retries.
 */
import { chmod, stat } from "node:fs/promises";
import type { Anchor } from "./anchor.ts";

const ownersBits = 0o700;
const permissionBits = 0o7777;

/** A directory with temporarily added permissions. */
interface Opened {
  readonly before: number;
  readonly added: Promise<void>;
  users: number;
  restored: Promise<void> | undefined;
}

export class OwnedDirectories {
  readonly #opened = new Map<string, Opened>();

  /** Runs `use` with full owner permissions on the directory, if the process owns it. */
  async changing<T>(path: string, anchor: Anchor, use: () => Promise<T>): Promise<T> {
    if (process.geteuid?.() === 0) return use();
    for (;;) {
      const opened = this.#opened.get(path);
      if (opened?.restored !== undefined) {
        await opened.restored;
        continue;
      }
      if (opened !== undefined) return this.#sharing(path, opened, anchor, use);
      const before = await lackingMode(anchor);
      if (this.#opened.has(path)) continue;
      if (before === undefined) return use();
      const added = chmod(anchor.self, before | ownersBits);
      const made = { before, added, users: 0, restored: undefined };
      this.#opened.set(path, made);
      return this.#sharing(path, made, anchor, use);
    }
  }

  async #sharing<T>(
    path: string,
    opened: Opened,
    anchor: Anchor,
    use: () => Promise<T>,
  ): Promise<T> {
    opened.users++;
    try {
      await opened.added;
      return await use();
    } finally {
      opened.users--;
      if (opened.users === 0) {
        opened.restored = restore(anchor, opened.before).finally(() => this.#opened.delete(path));
        await opened.restored;
      }
    }
  }
}

/** Returns the directory's mode if the process owns it but lacks an owner permission. */
async function lackingMode(anchor: Anchor): Promise<number | undefined> {
  const { uid, mode } = await stat(anchor.self);
  const lacks = uid === process.geteuid?.() && (mode & ownersBits) !== ownersBits;
  return lacks ? mode & permissionBits : undefined;
}

/** Restores the mode. Ignores errors, because the change itself has already finished. */
async function restore(anchor: Anchor, before: number): Promise<void> {
  try {
    const { mode } = await stat(anchor.self);
    if ((mode & permissionBits) === (before | ownersBits)) await chmod(anchor.self, before);
  } catch {
    // The directory was deleted or changed owner.
  }
}
