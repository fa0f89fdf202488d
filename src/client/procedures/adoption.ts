/**
 * Records which job produced some existing files and directories, so that they can be recomputed if
 * lost. The job is verified by a trial run on a worker, whose outputs replace the originals only if
 * the content is identical.
 *
 * Invariant: each file keeps its name and content throughout. Trial outputs have hidden names.
 */
import { randomUUID } from "node:crypto";
import { dirname, join } from "node:path";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import type { LineageId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { LineageInfo } from "../../rpc/protocol/lineage/jobs.ts";
import type { WeirClient } from "../client.ts";
import { hashOf } from "../lineage/existing-outputs.ts";
import type { LineageDefinition } from "../lineage/lineages.ts";
import { directoryPages } from "../metadata/directory-pages.ts";

/** The entries of a tree by their path below its root, such as "/a/b". The root is "". */
type Tree = Map<string, FileStatus>;

interface Original {
  readonly path: string;
  readonly trial: string;
  readonly tree: Tree;
}

/**
 * Records the job and verifies it with a trial run. If that fails, the job's record is deleted
 * again, unless the masters are unreachable or a trial output has already replaced an original.
 * @throws WeirError `JobFailed` if the job fails or its output differs; `Stale` on a concurrent
 *   write; `NotSupported` for hard links, xattrs or ACLs; the signal's reason; errors of `Lineages`
 */
export async function adopt(
  client: WeirClient,
  lineage: LineageDefinition,
  signal: AbortSignal,
): Promise<LineageInfo> {
  const originals = await Promise.all(
    lineage.outputs.map((path) => originalAt(client, join(path, "."))),
  );
  const disposable = new Set(originals.map(({ trial }) => trial));
  const id = await client.lineages.record({ ...lineage, madeAt: [...disposable] });
  try {
    const done = await client.lineages.run(id, signal);
    await requireSameContent(client, id, originals);
    for (const original of originals) {
      await copyAttributes(client, original);
      await replace(client, original, disposable);
    }
    return done;
  } catch (error) {
    await Promise.allSettled(
      [...disposable].map((path) => client.remove(path, { recursive: true })),
    );
    await client.lineages.delete(id).catch(() => undefined);
    throw error;
  }
}

async function originalAt(client: WeirClient, path: string): Promise<Original> {
  const tree = await treeAt(client, path);
  for (const [below, { kind, nlink, hasAcl, hasXattrs }] of tree) {
    if ((kind === "directory" || nlink === 1) && hasAcl !== true && hasXattrs !== true) continue;
    const reason =
      "it has hard links, extended attributes or an access control list, which would be lost when the recorded job's output replaces the file";
    throw refusal("NotSupported", path + below, reason);
  }
  return { path, tree, trial: join(dirname(path), `.weir-trial-${randomUUID()}`) };
}

/** Reads a file's status or a directory tree from the masters, bypassing the cache. */
export async function treeAt(client: WeirClient, path: string): Promise<Tree> {
  const tree: Tree = new Map([["", await client.stat(path)]]);
  if (tree.get("")!.kind === "file") {
    const file = await client.open(path);
    tree.set("", file.status);
    await file.close();
  }
  for (const [below, { kind }] of tree) {
    if (kind !== "directory") continue;
    const pages = directoryPages((after) => client.listPage(path + below, { after, limit: 1000 }));
    for await (const { entries } of pages) {
      for (const { name, status } of entries) tree.set(`${below}/${name}`, status);
    }
  }
  return tree;
}

/** Returns whether `path` still has the same inodes, and its files the same versions. */
export async function isUnchanged(
  client: WeirClient,
  path: string,
  before: Tree,
): Promise<boolean> {
  const now = await treeAt(client, path);
  for (const [below, { inode, kind, version }] of now) {
    const old = before.get(below);
    if (old?.inode !== inode || (kind === "file" && old.version !== version)) return false;
  }
  return now.size === before.size;
}

async function requireSameContent(client: WeirClient, id: LineageId, originals: Original[]) {
  const differs = (path: string) =>
    refusal(
      "JobFailed",
      path,
      "a second run produced different content, so the job depends on more than its inputs (such as the time, random numbers or the previous output)",
    );
  const unseen = new Set<string>();
  for (const { path, tree } of originals) {
    for (const [below, { kind }] of tree) if (kind !== "directory") unseen.add(path + below);
  }
  for await (const { path, hash } of client.lineages.manifest(id)) {
    if (!unseen.delete(path) || hash !== (await hashOf(client.readFile(path)))) throw differs(path);
  }
  const [missing] = unseen;
  if (missing !== undefined) throw differs(missing);
}

async function copyAttributes(client: WeirClient, { trial, tree }: Original): Promise<void> {
  for (const [below, made] of await treeAt(client, trial)) {
    const { mode, uid, gid } = tree.get(below) ?? made;
    if (mode === made.mode && uid === made.uid && gid === made.gid) continue;
    await client.setAttributes(trial + below, { mode, uid, gid });
  }
}

/**
 * Replaces an original output with the one from the trial run. `disposable` holds the temporary
 * paths that are safe to delete after a failure.
 */
async function replace(
  client: WeirClient,
  { path, trial, tree }: Original,
  disposable: Set<string>,
) {
  const modified = "it was modified concurrently";
  if (!(await isUnchanged(client, path, tree))) throw refusal("Stale", path, modified);
  if (tree.get("")!.kind === "file") return client.rename(trial, path);
  disposable.delete(trial);
  await client.rename(trial, path, { exchange: true });
  // Check the original tree again before deleting it. The first check can take long on a large
  // tree, and a write may have happened meanwhile.
  if (await isUnchanged(client, trial, tree)) return client.remove(trial, { recursive: true });
  throw refusal("Stale", path, `${modified}; the modified directory is now "${trial}"`);
}

function refusal(code: ErrorCode, path: string, reason: string): WeirError {
  return new WeirError(code, `Cannot record the lineage of "${path}": ${reason}`);
}
