/** Saves the files that a failed job has made, so that its owner can examine them. */
import { basename, dirname, join, relative } from "node:path";
import pMap from "p-map";
import { timeoutSignal } from "../../../lib/clock.ts";
import { workingDirectoryOf } from "../../../lineage/code-tree.ts";
import type { JobAttempt } from "../../../lineage/runner.ts";
import { pathBelow, treeOf } from "../../../lineage/sandbox/mount-tree.ts";
import type { SavedEntry } from "../../../rpc/protocol/lineage/saved-files.ts";
import { joinPath, latin1Of } from "../../../ufs/paths.ts";
import { inputTime } from "../stage-inputs.ts";
import { contentOf, type FoundEntry, JobDirectory } from "./job-directory.ts";
import { objectsAtOnce, type SavedStore } from "./store.ts";

const maxFiles = 1000;
/** The failure is reported only afterwards, so a slow UFS must not delay it for long. */
const filesTimeoutMs = 60_000;
const indexTimeoutMs = 10_000;

interface Candidate {
  readonly directory: JobDirectory;
  readonly found: FoundEntry;
  /** Its path in the set. */
  readonly path: string;
}

/**
 * Saves the smallest files that fit the limits. Returns how many were left out.
 * @throws the errors of the UFS
 */
export async function saveFailureFiles(
  attempt: JobAttempt,
  { store, index, maxBytes }: { store: SavedStore; index: string; maxBytes: number },
): Promise<number> {
  const { candidates, isComplete } = await candidatesOf(attempt);
  if (candidates.length === 0) return 0;
  let bytes = 0;
  const chosen = candidates
    .toSorted((one, other) => one.found.entry.size - other.found.entry.size)
    .slice(0, maxFiles)
    .filter(({ found }) => (bytes += found.entry.size) <= maxBytes);
  const signal = timeoutSignal(filesTimeoutMs);
  const save = async ({ directory, found, path }: Candidate, i: number): Promise<SavedEntry[]> => {
    const entry = { ...found.entry, path, object: found.entry.size > 0 ? i : undefined };
    if (entry.object === undefined) return [entry];
    const file = signal.aborted ? undefined : await directory.open(found);
    if (file === undefined) return [];
    const saving = store.write(index, entry, contentOf(file, found), signal);
    return [await saving.finally(() => file.close())];
  };
  const saved = await pMap(chosen, (each, i) => save(each, i).catch(() => []), {
    concurrency: objectsAtOnce,
  });
  const entries = saved.flat();
  const omitted = candidates.length - entries.length + (isComplete ? 0 : 1);
  await store.writeIndex(index, { entries, omitted }, timeoutSignal(indexTimeoutMs));
  return omitted;
}

/**
 * Finds the job's own files: `outputs` has those among its inputs and outputs under their Weir
 * paths, `work` those in its working directory, and `home` the rest of HOME and TMPDIR.
 */
async function candidatesOf(attempt: JobAttempt) {
  const { root, user, inputs, outputs, directory: home } = attempt;
  const [tree, start] = [treeOf(root), workingDirectoryOf(attempt)];
  const inTree = (path: string) => ({ path, name: join("outputs", relative(tree, path)) });
  // An input may be a mount of any size, so it is never entered. Outputs may lie inside it.
  const inputPaths = new Set(inputs.map(({ path }) => latin1Of(path)));
  const isInInput = (path: string): boolean =>
    path.length >= tree.length && (inputPaths.has(latin1Of(path)) || isInInput(dirname(path)));
  const roots: { path: string; name: string; only?: string }[] = [
    ...outputs
      .filter(({ path }) => isInInput(path))
      .map(({ path }) => ({ ...inTree(dirname(path)), only: latin1Of(basename(path)) })),
    ...(inputPaths.has(latin1Of(tree)) ? [] : [inTree(tree)]),
    ...(pathBelow(home, start) === undefined ? [] : [{ path: start, name: "work" }]),
    ...(start === home ? [] : [{ path: home, name: "home" }]),
  ];
  const candidates = new Map<string, Candidate>();
  let isComplete = true;
  for (const { path: top, name, only } of roots) {
    const directory = await JobDirectory.at(top, root, user);
    const [hostTop, hostStart] = [latin1Of(top), latin1Of(start)];
    const skips = (path: string) =>
      inputPaths.has(join(hostTop, path)) || join(hostTop, path) === hostStart;
    const listing = await directory.list({ skips, only });
    for (const found of listing.found) {
      const { kind, mtimeMs, path: below } = found.entry;
      const path = joinPath(latin1Of(name), below);
      // The copies of the job's code have the time of inputs.
      if (kind !== "directory" && mtimeMs !== inputTime.getTime())
        candidates.set(path, { directory, found, path });
    }
    isComplete &&= listing.isComplete;
    if (!isComplete || candidates.size > 10 * maxFiles) break;
  }
  return { candidates: [...candidates.values()], isComplete };
}
