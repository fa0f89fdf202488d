/**
 * Describes the files that occupy a job's output path without being its outputs, for example after
 * a run by hand. The leader replaces them only if they still match this description when the job
 * has succeeded (master/lineage/existing-outputs.ts). Until then they are not touched.
 */
import pMap from "p-map";
import { createOutputHash } from "../../lib/codec/output-hash.ts";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import {
  contentFact,
  digestOf,
  maxAdoptedEntries,
  versionFact,
} from "../../rpc/protocol/lineage/job-outputs.ts";
import type { ExistingOutput } from "../../rpc/protocol/lineage/jobs.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { directoryPages } from "../metadata/directory-pages.ts";
import { parseOutput } from "./outputs.ts";

/** The methods of `WeirClient` that are needed here. */
export interface FileReader {
  stat(path: string): Promise<FileStatus>;
  listPage(
    path: string,
    page: { after: string | undefined; limit: number },
  ): Promise<{ entries: { name: string; status: FileStatus }[]; more: boolean }>;
  readFile(path: string): AsyncIterable<Uint8Array>;
  sync(path: string): Promise<unknown>;
}

const concurrency = 8;

/** An entry, with its path below the output. */
type Entry = readonly [below: string, FileStatus];
type Descriptions = (ExistingOutput | undefined)[];

/**
 * Describes each declared output, or gives undefined if nothing there needs to be adopted or
 * replaced. `known` has earlier descriptions, which are kept if the files have not changed. No file
 * is read until all outputs have been listed.
 * @throws WeirError `AlreadyExists` for too many files or overlapping outputs; `InvalidArgument` for
 *   a mount point; errors from reading the files
 */
export async function describeExisting(
  files: FileReader,
  outputs: readonly string[],
  { force = false, known }: { force?: boolean | undefined; known: Descriptions },
): Promise<Descriptions> {
  let found = await listOutputs(files, outputs, []);
  // The leader syncs before it compares, so an outdated view would waste the job's run.
  const syncs = found.map((each, i) => each !== undefined && each.versions !== known[i]?.versions);
  if (syncs.includes(true)) found = await listOutputs(files, outputs, syncs);
  const describe = async (output: (typeof found)[number], i: number) => {
    if (output === undefined) return undefined;
    const { path, entries, versions } = output;
    if (force) return { versions, content: undefined };
    if (known[i]?.versions === versions) return known[i];
    const factOf = async ([below, status]: Entry) => {
      const hash = status.kind === "file" ? await hashOf(files.readFile(path + below)) : undefined;
      return [below, contentFact(status, hash)] as const;
    };
    return { versions, content: digestOf(await pMap(entries, factOf, { concurrency })) };
  };
  return pMap(found, describe, { concurrency });
}

/**
 * Returns the path of a file at these outputs that no job produced and that differs from a result.
 * @param hashesOf Returns the hashes of the result's files by path. Called only if needed.
 */
export async function firstForeignFile(
  files: FileReader,
  outputs: readonly string[],
  hashesOf: () => Promise<ReadonlyMap<string, string | undefined>>,
): Promise<string | undefined> {
  let hashes: ReadonlyMap<string, string | undefined> | undefined;
  const syncs = (await listOutputs(files, outputs, [])).map((each) => each !== undefined);
  for (const output of syncs.includes(true) ? await listOutputs(files, outputs, syncs) : []) {
    for (const [below, { kind }] of output?.entries ?? []) {
      if (kind !== "file") continue;
      const path = output!.path + below;
      const hash = (hashes ??= await hashesOf()).get(path);
      if (hash === undefined || hash !== (await hashOf(files.readFile(path)))) return path;
    }
  }
  return undefined;
}

/** Lists the entries of each output that belong to no job, within one limit for all outputs. */
function listOutputs(files: FileReader, outputs: readonly string[], syncs: readonly boolean[]) {
  const visited = new Set<FileStatus["inode"]>();
  let count = 0;
  const list = async (declared: string, i: number) => {
    const { path, kind = "file" } = parseOutput(declared);
    const refuse = (code: WeirError["code"], reason: string) => {
      throw new WeirError(code, `Cannot use the output "${path}": ${reason}`);
    };
    const entries: Entry[] = [];
    for await (const [below, status] of walk(files, { path, kind, syncs: syncs[i] === true })) {
      const at = `"${path}${below}"`;
      if (status.mountPoint)
        refuse("InvalidArgument", `${at} is a mount point; use a subdirectory`);
      // Symbolic links can give one directory any number of paths.
      if (visited.has(status.inode)) refuse("AlreadyExists", `${at} is declared twice`);
      if (status.kind === "directory") visited.add(status.inode);
      if (status.lineageId !== undefined) continue;
      entries.push([below, status]);
      if (++count <= maxAdoptedEntries) continue;
      const reason = `the outputs have more than ${maxAdoptedEntries} entries that the job did not produce`;
      refuse("AlreadyExists", `${reason}; move or remove them first`);
    }
    if (entries.every(([below]) => below === "" && kind === "directory")) return undefined;
    const versions = digestOf(entries.map(([at, each]) => [at, versionFact(each.inode, each)]));
    return { path, entries, versions };
  };
  return pMap(outputs, list, { concurrency });
}

/** Yields an output and its entries. Syncs one directory at a time, so that the caller can stop. */
async function* walk(
  files: FileReader,
  { path, kind, syncs }: { path: string; kind: string; syncs: boolean },
): AsyncGenerator<Entry> {
  // A failed sync risks only a wasted run.
  const sync = async (at: string) => syncs && files.sync(at).catch(() => undefined);
  await sync(path);
  // Recording the job reports these errors.
  const root = await files
    .stat(path)
    .catch(undefinedOn("NotFound", "NotDirectory", "PermissionDenied"));
  if (root?.kind !== kind) return;
  yield ["", root];
  const directories = kind === "directory" ? [""] : [];
  for (const directory of directories) {
    if (directory !== "") await sync(path + directory);
    const pages = directoryPages((after) =>
      files.listPage(path + directory, { after, limit: 1000 }),
    );
    for await (const { entries } of pages) {
      for (const { name, status } of entries) {
        if (status.kind === "directory") directories.push(`${directory}/${name}`);
        yield [`${directory}/${name}`, status];
      }
    }
  }
}

/** Returns the hex BLAKE3 of a file's content, as in a job's manifest. */
export async function hashOf(chunks: AsyncIterable<Uint8Array>): Promise<string> {
  const hash = createOutputHash();
  for await (const chunk of chunks) hash.update(chunk);
  return hash.digest("hex");
}
