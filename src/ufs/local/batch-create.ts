/**
 * Creates many small local files, opening and syncing each directory only once.
 *
 * Invariants
 * 1. A file gets its name only after it has been synced, and by link(2), which replaces nothing.
 * 2. A fingerprint is returned only after the file's directory has been synced.
 * 3. A file that has an ACL or would inherit one is not created, and so is left to `write`.
 */
import { link } from "node:fs/promises";
import pMap from "p-map";
import { batchesOf } from "../../lib/collections/batches.ts";
import { syncPath } from "../../lib/os/file-io.ts";
import { requirePermit } from "../errors.ts";
import { splitPath } from "../paths.ts";
import type { CreateOptions, NewFile } from "../types.ts";
import { mayHaveDefaultAcl } from "./acls.ts";
import { type Anchor, temporaryName } from "./anchor.ts";
import { isHole } from "./content.ts";
import type { LocalChanges } from "./removal.ts";

/** Number of files written per request to a helper thread. */
const filesPerStep = 16;

/** See `UnderFileSystem.createFiles`. `nameOf` validates a path and returns its last component. */
export async function createFiles(
  changes: LocalChanges,
  files: readonly NewFile[],
  options: CreateOptions,
  nameOf: (path: string) => string,
): Promise<(string | undefined)[]> {
  const withoutAcls = files.filter((file) => file.attributes.acls?.access === undefined);
  const directories = Map.groupBy(withoutAcls, ({ path }) => splitPath(path).parent);
  const created = new Map<NewFile, string | undefined>();
  // Process several directories at once if no single directory has enough files to reach the
  // concurrency limit.
  const largest = Math.max(1, ...[...directories.values()].map(({ length }) => length));
  const concurrency = Math.min(Math.ceil(largest / filesPerStep), options.concurrency);
  const fill = ([directory, group]: [string, NewFile[]]) =>
    changes.changing(directory, async (anchor) => {
      if (await mayHaveDefaultAcl(anchor.self)) return;
      // Ignore errors; the caller retries those files individually. A rejection here would close
      // the directory while other threads are still using it.
      const create = (some: readonly NewFile[]) =>
        createIn(anchor, some, { ...options, ...changes, nameOf }).catch(() => []);
      const made = await pMap(batchesOf(group, filesPerStep), create, { concurrency });
      await syncPath(anchor.self);
      for (const [file, fingerprint] of made.flat()) created.set(file, fingerprint);
    });
  await pMap(directories, (each) => fill(each).catch(() => undefined), {
    concurrency: Math.floor(options.concurrency / concurrency),
  });
  return files.map((file) => created.get(file));
}

async function createIn(
  anchor: Anchor,
  files: readonly NewFile[],
  options: CreateOptions & LocalChanges & { readonly nameOf: (path: string) => string },
): Promise<(readonly [NewFile, string | undefined])[]> {
  const { threads, operation, nameOf } = options;
  const hostPath = (name: string) => anchor.child(name).toString("latin1");
  requirePermit(options, operation);
  const targets = files.map(({ path }) => hostPath(nameOf(path)));
  const prefix = hostPath(temporaryName());
  const hiddenFiles = files.map(({ attributes: { mode, uid, gid, mtime }, bytes }, i) => ({
    hidden: `${prefix}${i}`,
    attributes: { mode, uid, gid, mtime },
    content: isHole(bytes) ? bytes.length : bytes,
  }));
  const written = await threads.run("writeHidden", hiddenFiles);
  const linked = hiddenFiles.map(({ hidden }, i) => ({
    hidden,
    target: targets[i]!,
    fingerprint: written[i],
  }));
  for (const each of linked) {
    options.onProgress?.();
    if (each.fingerprint === undefined) continue;
    try {
      requirePermit(options, operation);
      await link(Buffer.from(each.hidden, "latin1"), Buffer.from(each.target, "latin1"));
    } catch {
      each.fingerprint = undefined;
    }
  }
  const fingerprints = await threads.run("unlinkHidden", linked);
  return files.map((file, i) => [file, fingerprints[i]]);
}
