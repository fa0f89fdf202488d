/**
 * Decides which hidden files a sweep deletes, for every backend.
 *
 * Whoever creates a hidden file deletes it. A sweep finds those that a crash, an election or an
 * unmount has left:
 *
 *   After .weir-tmp-         Purpose                           An old one is deleted
 *   digits, write-*, probe   a write in progress; a test       always
 *   renames/*                a rename's checkpoint             always
 *   old-*                    the base of a retriable upload    unless its file awaits write-back
 *   former/*                 previous fingerprints             if the object is gone or replaced
 *   uploads/*                a multipart upload's record       after a day, with the upload
 *   staging/*.CLUSTER        spilled data                      if no row names it
 *   unlinked/INODE.CLUSTER   a deleted file that is needed     if the inode is gone
 *   indexes/*.CLUSTER        a part of a data set's index      if no generation or build has it
 *   logs/*.CLUSTER           a job's log and saved files       if no attempt names it
 *   kept-ID.CLUSTER/         the trash and earlier outputs     never; write-back empties it
 *   exchange-*               users' files during a swap        never; write-back moves them
 *
 * CLUSTER changes with each restore, so a copy of a cluster deletes none of the original's files.
 *
 * Invariants
 * 1. Only names of a form that Weir generates for temporary use are deleted. The names of an
 *    exchange never are, because they hold users' files.
 * 2. A file that has changed within `ageMs` stays. That protects running work of any cluster. A sweep
 *    without an age therefore deletes only the files that the masters name.
 * 3. A file that may be needed for longer is deleted only if the masters have found it unused.
 */
import { undefinedOn } from "../lib/errors.ts";
import {
  isIndexPath,
  isLogPath,
  isStagingPath,
  isUnlinkedPath,
  probeOwner,
  temporaryPrefix,
} from "../lib/reserved-names.ts";
import { ignoreRefusal } from "../lib/ufs-failures.ts";
import { joinPath, replacedName, replacedPrefix } from "./paths.ts";
import type { SweepOptions, SweepPage } from "./types.ts";

/** Maximum number of hidden files that one step examines. */
export const sweepPageLength = 200;

/** Ends of the names of local writes and batches of them, HDFS writes, and Azure's test write. */
const scratchName = /^([0-9a-f]{16}\d*|write-[0-9a-f-]{36}|probe)$/;

export interface HiddenFiles {
  /** One page of the directory's names. Those that are not Weir's are ignored. */
  readonly names: readonly string[];
  /** Returns when a file was last written or given its name; undefined if it is no file. */
  readonly changedMsOf: (name: string) => Promise<number | undefined> | number | undefined;
  readonly remove: (name: string) => Promise<void>;
  /** Returns the name of a file's previous version, if the backend escapes file names. */
  readonly replacedNameOf?: (name: string) => Promise<string | undefined> | string;
}

/** Returns "scratch" for a file that only its writer needs, and "tracked" for invariant 3. */
export function hiddenKindOf(directory: string, name: string): "scratch" | "tracked" | undefined {
  const path = joinPath(directory, name);
  if (isStagingPath(path) && name.endsWith(`.${probeOwner}`)) return "scratch";
  if (isStagingPath(path) || isUnlinkedPath(path) || isLogPath(path) || isIndexPath(path))
    return "tracked";
  if (name.startsWith(replacedPrefix))
    return /^[0-9a-f]{32}$/.test(name.slice(replacedPrefix.length)) ? "tracked" : undefined;
  const isScratch =
    name.startsWith(temporaryPrefix) && scratchName.test(name.slice(temporaryPrefix.length));
  return isScratch ? "scratch" : undefined;
}

/** Deletes the abandoned files of one page, and returns the candidates that are left. */
export async function sweepFiles(
  directory: string,
  { names, changedMsOf, remove, replacedNameOf = replacedName }: HiddenFiles,
  options: SweepOptions,
): Promise<SweepPage["candidates"]> {
  const unused = new Set<string | undefined>(options.unused);
  for (const name of options.busy ?? []) unused.delete(await replacedNameOf(name));
  const candidates: string[] = [];
  for (const name of names) {
    const kind = hiddenKindOf(directory, name);
    if (kind === undefined || !isAbandoned(await changedMsOf(name), options)) continue;
    // The masters release unused files at once, such as the parts of one index, while a worker may be
    // writing a part of another under a temporary name. Only its age protects that file.
    if (kind === "scratch" && options.ageMs === 0) continue;
    if (kind === "tracked" && !unused.has(name)) candidates.push(name);
    // One file that cannot be deleted must not keep the others.
    else await remove(name).catch(undefinedOn("NotFound")).catch(ignoreRefusal);
  }
  return candidates;
}

export function isAbandoned(changedMs: number | undefined, { ageMs }: SweepOptions): boolean {
  return changedMs !== undefined && Date.now() - changedMs > ageMs;
}
