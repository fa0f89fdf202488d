/**
 * Retains the previous version of an overwritten file as a hidden hard link. A write may read parts
 * of the old content, so its retry after a lost response needs that content again.
 *
 * Invariants
 * 1. At most one previous version is retained per name: the one most recently requested.
 * 2. It is renamed and deleted with its file. After a crash it is deleted by the next write to that
 *    name, or once it is old.
 *
 * If the file cannot be hard-linked, the write proceeds without retaining it. A retry after a lost
 * response then keeps failing with `Stale`.
 */
import { type FileHandle, link, lstat, rename, unlink } from "node:fs/promises";
import type { Anchor } from "./anchor.ts";
import { statMatchesFingerprint } from "./stat.ts";
import { replacedName, replacedPrefix } from "../paths.ts";

/** Errors of link(2) which mean that the file cannot be hard-linked. */
const noLink = new Set(["EPERM", "EACCES", "EMLINK", "ENOTSUP", "EOPNOTSUPP", "ENOSYS", "EXDEV"]);

/** Returns whether a host path names a retained previous version. */
export function isReplaced(path: Buffer): boolean {
  return path.subarray(path.lastIndexOf("/") + 1).includes(replacedPrefix);
}

/**
 * Hard-links the file to a hidden name before it is overwritten, if it has fingerprint `wanted`. On
 * a retry after the overwrite the fingerprint differs, so the earlier link is preserved.
 */
export async function keepReplaced(
  anchor: Anchor,
  name: string,
  wanted: string | undefined,
): Promise<void> {
  if (wanted !== undefined && !(await hasFingerprint(anchor.child(name), wanted))) return;
  const retained = anchor.child(replacedName(name));
  await ignoreMissing(unlink(retained));
  if (wanted === undefined) return;
  await link(anchor.child(name), retained).catch((thrown: unknown) => {
    if (!noLink.has((thrown as NodeJS.ErrnoException).code ?? "")) throw thrown;
  });
}

/** Deletes the retained version if it has fingerprint `wanted`, or if `wanted` is undefined. */
export async function dropReplaced(
  anchor: Anchor,
  name: string,
  wanted: string | undefined,
): Promise<void> {
  const retained = anchor.child(replacedName(name));
  if (wanted !== undefined && !(await hasFingerprint(retained, wanted))) return;
  await ignoreMissing(unlink(retained));
}

/** Moves the retained version along with its renamed file. */
export async function moveReplaced(
  [from, name]: readonly [Anchor, string],
  [to, nextName]: readonly [Anchor, string],
): Promise<void> {
  await ignoreMissing(rename(from.child(replacedName(name)), to.child(replacedName(nextName))));
}

/** Opens the file, or its previous version if only that has the fingerprint `wanted`. */
export async function openVersion(
  anchor: Anchor,
  name: string,
  wanted: string,
  open: (host: Buffer) => Promise<FileHandle>,
): Promise<FileHandle> {
  const host = anchor.child(name);
  if (await hasFingerprint(host, wanted)) return open(host);
  const retained = anchor.child(replacedName(name));
  return open((await hasFingerprint(retained, wanted)) ? retained : host);
}

async function hasFingerprint(host: Buffer, wanted: string): Promise<boolean> {
  const stat = await ignoreMissing(lstat(host, { bigint: true }));
  return stat?.isFile() === true && statMatchesFingerprint(wanted, stat);
}

async function ignoreMissing<T>(change: Promise<T>): Promise<T | undefined> {
  return change.catch((thrown: unknown) => {
    if ((thrown as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw thrown;
  });
}
