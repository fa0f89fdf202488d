/**
 * Keeps the previous version of an overwritten file as a hidden hard link. Write-back of a partly
 * modified file copies the unmodified ranges from that version. If it succeeds but its response is
 * lost, the retry needs to read them again. After a write in place, the hidden name has its record
 * instead (edit-record.ts).
 *
 * Invariants
 * 1. At most one previous version is kept per name.
 * 2. The hidden link is renamed and deleted with its file. One left by a crash is deleted by the
 *    next write to that name, or by a sweep (../sweep.ts).
 *
 * If the file cannot be hard-linked, the write proceeds anyway. A retry after a lost response then
 * keeps failing with `Stale`.
 */
import { type FileHandle, link, lstat, rename, unlink } from "node:fs/promises";
import type { Anchor } from "./anchor.ts";
import { EditRecord } from "./edit-record.ts";
import { fingerprintOf, type Place, statMatchesFingerprint } from "./stat.ts";
import { joinPath, replacedName, splitPath } from "../paths.ts";
import { ignoring } from "../../lib/os/file-io.ts";

/** Errors of link(2) which mean that the file cannot be hard-linked. */
export const noLinkCodes = [
  "EPERM",
  "EACCES",
  "EMLINK",
  "ENOTSUP",
  "EOPNOTSUPP",
  "ENOSYS",
  "EXDEV",
];

/** Returns the location of a file's previous version. */
export function replacedPlace({ anchor, path }: Place): Place {
  const { parent, name } = splitPath(path);
  return { anchor, path: joinPath(parent, replacedName(name)) };
}

/**
 * Hard-links the file to a hidden name before it is overwritten, if it has fingerprint `expected`.
 * On a retry after the overwrite the fingerprint differs, so the earlier link is preserved.
 */
export async function keepReplaced(
  anchor: Anchor,
  name: string,
  expected: string | undefined,
): Promise<void> {
  if (expected !== undefined && !(await hasFingerprint(anchor.child(name), expected))) return;
  const retained = anchor.child(replacedName(name));
  await ignoring(unlink(retained), "ENOENT");
  if (expected === undefined) return;
  await ignoring(link(anchor.child(name), retained), ...noLinkCodes);
}

/**
 * Deletes the hidden link to a file's previous version. If `expected` is given, does so only if
 * that version has this fingerprint.
 */
export async function dropReplaced(
  anchor: Anchor,
  name: string,
  expected: string | undefined,
): Promise<void> {
  const retained = anchor.child(replacedName(name));
  if (expected !== undefined && !(await hasFingerprint(retained, expected))) {
    await using record = await EditRecord.open(anchor, name);
    if (record?.keeps(expected) !== true) return;
  }
  await ignoring(unlink(retained), "ENOENT");
}

/** Moves the hidden link to a file's previous version when the file is renamed. */
export async function moveReplaced(
  [from, name]: readonly [Anchor, string],
  [to, nextName]: readonly [Anchor, string],
): Promise<void> {
  await ignoring(
    rename(from.child(replacedName(name)), to.child(replacedName(nextName))),
    "ENOENT",
  );
}

/**
 * Opens the file, or its saved previous version if only the latter has fingerprint `expected`. Saving a
 * version changes its ctime, so `isSaved` tells the caller not to compare that.
 */
export async function openVersion(
  anchor: Anchor,
  name: string,
  expected: string,
  open: (host: Buffer) => Promise<FileHandle>,
): Promise<{ handle: FileHandle; isSaved: boolean }> {
  const [host, retained] = [anchor.child(name), anchor.child(replacedName(name))];
  const stat = await ignoring(lstat(host, { bigint: true }), "ENOENT");
  const isCurrent = stat !== undefined && fingerprintOf(stat) === expected;
  const isSaved = !isCurrent && (await hasFingerprint(retained, expected));
  return { handle: await open(isSaved ? retained : host), isSaved };
}

async function hasFingerprint(host: Buffer, expected: string): Promise<boolean> {
  const stat = await ignoring(lstat(host, { bigint: true }), "ENOENT");
  return stat?.isFile() === true && statMatchesFingerprint(expected, stat);
}
