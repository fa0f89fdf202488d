/**
 * Deletes local files and directories. A file can instead be moved to a hidden directory, where it
 * stays readable for clients that have it open.
 *
 * Invariants
 * 1. Deleting a file never deletes a directory, and vice versa.
 * 2. `removeEmpty` never deletes a user's files.
 */
import type { BigIntStats } from "node:fs";
import { link, lstat, mkdir, rename, rmdir, statfs, unlink } from "node:fs/promises";
import { undefinedOn } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { type Anchor, namesIn } from "./anchor.ts";
import type { BatchThreads } from "./batch-threads.ts";
import { requirePermit } from "../errors.ts";
import { tryIfPermitted } from "./hidden-writes.ts";
import { ownChanges } from "./own-changes.ts";
import { dropReplaced, replacedPlace } from "./replaced.ts";
import { findEntry, type Place, statMatchesFingerprint } from "./stat.ts";
import { joinPath, splitPath } from "../paths.ts";
import type { CtimeCondition, FileDeleteResult, OperationControl, Removal } from "../types.ts";
import { ignoring, syncPath } from "../../lib/os/file-io.ts";

/** The directory operations that the delete functions need. */
export interface LocalChanges {
  /** Opens the directory at `path` for changes to its entries, and runs `use` on it. */
  changing<T>(path: string, use: (anchor: Anchor) => Promise<T>): Promise<T>;
  readonly operation: string;
  readonly threads: BatchThreads;
}

type Unlinked = NonNullable<FileRemoval["unlinked"]>;
type FileRemoval = Extract<Removal, { of: "file" }> & OperationControl;

/** Deletes a file. Leaves a directory, or a file with a different fingerprint, in place. */
export async function removeFile(
  changes: LocalChanges,
  path: string,
  options: FileRemoval,
): Promise<FileDeleteResult> {
  const { parent } = splitPath(path);
  const { unlinked, fingerprint } = options;
  const keep = unlinked && ((put: PutAway) => moveToUnlinkedPath(changes, unlinked, put));
  let changed: Pick<FileDeleteResult, "isChanged"> = {};
  await ignoreMissingPath(async () => {
    await changes.changing(parent, async (anchor) => {
      const file = { ...options, anchor, path, keep };
      if (await unlinkOrRetain(file, options, changes.operation)) await syncPath(anchor.self);
      else if (fingerprint !== undefined) changed = { isChanged: true };
    });
  });
  return {
    movedToUnlinkedPath: unlinked !== undefined && (await isPresent(changes, unlinked.path)),
    ...changed,
  };
}

/** Moves a file to a host path. */
export type PutAway = (target: Buffer) => Promise<void>;

interface Named extends Place, CtimeCondition {
  readonly fingerprint?: string | undefined;
  /** Moves the file to the directory of unlinked files. Returns false if that is impossible. */
  readonly keep: ((put: PutAway) => Promise<boolean>) | undefined;
  /**
   * Enables a fast path with fewer system calls. Set it only if the file has no retained previous
   * version and `keep` does no I/O before moving the file.
   */
  readonly isDirect?: boolean | undefined;
}

/**
 * Deletes a file or, with `keep`, moves it to a hidden directory for clients that have it open.
 * Returns false without deleting it if it is a directory or has an unexpected fingerprint.
 */
export async function unlinkOrRetain(
  file: Named,
  control: OperationControl,
  operation: string,
): Promise<boolean> {
  const { anchor, path, fingerprint, keep, isDirect = false } = file;
  const { name } = splitPath(path);
  const host = anchor.child(name);
  const stat = await lstat(host, { bigint: true });
  const isExpected = (now: BigIntStats) =>
    fingerprint === undefined || statMatchesFingerprint(fingerprint, now);
  if (stat.isDirectory() || !isExpected(stat)) return false;
  let isStatFresh = isDirect;
  let isRemoved = false;
  requirePermit(control, operation);
  const previous = isDirect ? undefined : await findEntry(replacedPlace(file));
  const take = async (movedTo?: Buffer) => {
    // Check again right before the unlink, because the file may have changed.
    const isKnown = isStatFresh || fingerprint === undefined;
    const now = { anchor, path, stat: isKnown ? stat : await lstat(host, { bigint: true }) };
    [isStatFresh, isRemoved] = [false, false];
    if (!isExpected(now.stat)) return;
    if (!(await ownChanges.meets(file, fingerprint ?? "", now.stat))) return;
    await ownChanges.changing([{ ...now, movedTo }, previous], async () => {
      requirePermit(control, operation);
      if (previous !== undefined) await dropReplaced(anchor, name, undefined);
      await (movedTo === undefined ? unlink(host) : rename(host, movedTo));
    });
    isRemoved = true;
    if (movedTo === undefined) ownChanges.unlinked(now.stat);
  };
  const isMoved = keep !== undefined && stat.isFile() && (await keep(take));
  if (!isMoved) await take();
  return isRemoved;
}

/**
 * Keeps a file that a rename is about to replace readable, by hard-linking it to a hidden path.
 * Unlike moving it, this never leaves the original name missing, even after a crash.
 */
export async function retainRenameTarget(
  changes: LocalChanges,
  host: Buffer,
  unlinked: Unlinked,
): Promise<void> {
  const stat = await lstatIfAny(host);
  if (stat?.isFile() !== true) return;
  // EEXIST means that an earlier attempt created the link.
  await moveToUnlinkedPath(changes, unlinked, (target) => ignoring(link(host, target), "EEXIST"));
}

export async function isPresent(changes: LocalChanges, path: string): Promise<boolean> {
  const { parent, name } = splitPath(path);
  const stat = changes.changing(parent, (anchor) => lstatIfAny(anchor.child(name)));
  return (await stat.catch(undefinedOn("NotFound", "PermissionDenied"))) !== undefined;
}

/** Keeps a deleted file at a hidden path for open handles. Returns false if not permitted. */
async function moveToUnlinkedPath(
  changes: LocalChanges,
  { path, must }: Unlinked,
  put: PutAway,
): Promise<boolean> {
  const { parent, name } = splitPath(path);
  return tryIfPermitted(
    async () => {
      await createUnlinkedDirectory(changes, parent);
      await changes.changing(parent, async (anchor) => {
        await put(anchor.child(name));
        await syncPath(anchor.self);
      });
    },
    { must },
  );
}

/** Returns whether less than 5 % and 1 GiB of the root's disk are available, or hardly an inode. */
export function isNearlyFull(changes: LocalChanges): Promise<boolean> {
  return changes.changing("", async (root) => {
    const { bavail, blocks, bsize, ffree, files } = await statfs(root.self);
    return bavail < Math.min(blocks / 20, 2 ** 30 / bsize) || ffree < Math.min(files / 20, 1000);
  });
}

export async function createUnlinkedDirectory(changes: LocalChanges, path: string): Promise<void> {
  // Only Weir's own user may read deleted data.
  await changes.changing("", (root) => ignoring(mkdir(root.child(path), 0o700), "EEXIST"));
  // Opening it fails if it is somebody else's.
  await changes.changing(path, () => Promise.resolve());
}

/** Deletes the directory if it contains only Weir's hidden files. */
export async function removeEmpty(
  changes: LocalChanges,
  path: string,
  control: OperationControl,
): Promise<void> {
  await ignoreMissingPath(async () => {
    const { parent, name } = splitPath(path);
    const isEmptied = await changes.changing(path, async (anchor) => {
      const hidden: string[] = [];
      for await (const entry of namesIn(anchor)) {
        if (!entry.startsWith(temporaryPrefix)) return false;
        hidden.push(entry);
      }
      for (const each of hidden) {
        requirePermit(control, changes.operation);
        await ignoring(ownChanges.unlink({ anchor, path: joinPath(path, each) }), "ENOENT");
      }
      return true;
    });
    if (!isEmptied) return;
    await changes.changing(parent, async (anchor) => {
      requirePermit(control, changes.operation);
      await ignoring(rmdir(anchor.child(name)), "ENOTEMPTY");
      await syncPath(anchor.self);
    });
  });
}

export async function lstatIfAny(host: Buffer) {
  return ignoring(lstat(host), "ENOENT");
}

export async function ignoreMissingPath(change: () => Promise<void>): Promise<void> {
  await change().catch(undefinedOn("NotFound", "NotDirectory"));
}
