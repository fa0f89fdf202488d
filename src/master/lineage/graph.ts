/**
 * Builds the dependency graph of the jobs upstream and downstream of a file or job. Superseded
 * versions of a job are left out, and their edges lead to the current version.
 */
import { decode } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import { type InodeId, type LineageId, rootInodeId } from "../../lib/ids.ts";
import { splitGlob } from "../../rpc/protocol/lineage/inputs.ts";
import type { LineageInput, LineageNode } from "../../rpc/protocol/lineage/jobs.ts";
import type { KeyValue, PointReader, StateReader } from "../metastore/types.ts";
import { lineageOfKey, lineageRange } from "../state/core/keys.ts";
import { type Lineage, lineage as lineageSchema } from "../state/core/records/lineage.ts";
import { edgeOf, inodeOf, pathOf } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { inputPageCount, inputPageOf, producersOf } from "../state/lineage/inputs.ts";
import { pathBelow, versionsOf } from "../state/lineage/outputs.ts";
import { maySee, type Viewer } from "./visibility.ts";
import { pagesUntilShort } from "../../lib/collections/pages.ts";

/** Maximum number of jobs in a graph, which limits a response to a few megabytes. */
export const maxNodes = 10_000;
const pageLimit = 500;

/**
 * Returns the jobs upstream and downstream of a file, directory or job, in dependency order. The
 * traversal stops at jobs that the viewer may not see.
 * @param rest Yields to the event loop if the request has run for too long.
 * @throws WeirError `TooLarge`
 */
export async function graphOf(
  reader: StateReader,
  start: { readonly inode: InodeId } | { readonly lineage: LineageId },
  viewer: Viewer,
  rest: () => Promise<void> = () => Promise.resolve(),
): Promise<LineageNode[]> {
  const first =
    "lineage" in start ? start.lineage : inodeOf(reader, start.inode)?.lineage?.producer;
  const producer = first === undefined ? [] : currentVersionOf(reader, first);
  const readers = "lineage" in start ? [...producer] : [];
  const children = new Map<LineageId, LineageId[]>();
  for await (const [id, record] of recordsOf(reader)) {
    await rest();
    if (record.isSuperseded === true || !maySee(viewer, record)) continue;
    for (const parent of parentsOf(reader, id, record)) {
      if (children.get(parent)?.push(id) === undefined) children.set(parent, [id]);
    }
    if ("inode" in start && (await reads(reader, record, start.inode, rest))) readers.push(id);
  }
  const found = new Map<LineageId, LineageNode>();
  const walk = async (from: LineageId[], next: (node: LineageNode) => readonly LineageId[]) => {
    const reached = new Set(from);
    for (const id of reached) {
      await rest();
      const record = lineageOf(reader, id);
      if (record === undefined || !maySee(viewer, record)) continue;
      const node = nodeOf(reader, viewer, id, record);
      if (found.set(id, node).size > maxNodes) {
        throw new WeirError(
          "TooLarge",
          `Cannot show the graph: it has more than ${maxNodes} jobs; choose a file that fewer jobs read`,
        );
      }
      for (const each of next(node)) reached.add(each);
    }
  };
  await walk(producer, ({ parents }) => parents);
  await walk(readers, ({ id }) => children.get(id) ?? []);
  return inDependencyOrder([...found.values()]);
}

/**
 * Sorts nodes with parents first, and otherwise by id. Updating a job can create a cycle, if the
 * new version reads the output of a job that depended on the old version. The edge that closes such
 * a cycle is removed.
 */
export function inDependencyOrder(nodes: readonly LineageNode[]): LineageNode[] {
  const byId = new Map(nodes.map((node) => [node.id, node]));
  const sorted = new Map<LineageId, LineageNode>();
  const entered = new Set<LineageId>();
  const stack = [...byId.keys()].sort((a, b) => b - a);
  for (let id = stack.pop(); id !== undefined; id = stack.pop()) {
    const node = byId.get(id);
    if (node === undefined || sorted.has(id)) continue;
    if (entered.has(id)) {
      const parents = node.parents.filter((each) => sorted.has(each) || !byId.has(each));
      sorted.set(id, { ...node, parents });
    } else {
      entered.add(id);
      stack.push(id, ...node.parents.filter((each) => !entered.has(each)).reverse());
    }
  }
  return [...sorted.values()];
}

/** Returns a job's graph node. `parents` defaults to the producers of its inputs. */
export function nodeOf(
  reader: PointReader,
  viewer: Viewer,
  id: LineageId,
  record: Lineage,
  parents: readonly LineageId[] = parentsOf(reader, id, record),
): LineageNode {
  const { state, outputs, attempts, name } = record;
  const last = attempts.findLast(({ exitCode, error }) => exitCode === 0 && error === undefined);
  return {
    id,
    name,
    state,
    path: outputs[0]!.path,
    outputs: outputs.length,
    parents: parents.filter((parent) => maySee(viewer, lineageOf(reader, parent))),
    // A copy is shown with the time that its result took to compute.
    durationMs: (record.history?.original && record.history.run?.durationMs) ?? last?.durationMs,
  };
}

/** Returns the declared inputs that none of `parents` produces, even in part. */
export function sourcesOf(
  reader: PointReader,
  { inputs }: Lineage,
  parents: readonly LineageId[],
): LineageInput[] {
  const known = new Set(parents);
  const isParent = (id: LineageId | undefined) =>
    id !== undefined && currentVersionOf(reader, id).some((each) => known.has(each));
  let written: Set<string> | undefined;
  return inputs.filter((input) => {
    const { kind, path, inode, producer } = input;
    if (kind === undefined) {
      if (isParent(inodeOf(reader, inode)?.lineage?.producer)) return false;
      return !(known.size > 0 && isReplaced(reader, input) && isParent(producerAt(reader, path)));
    }
    if (isParent(producer) || isParent(producerAt(reader, path))) return false;
    written ??= directoriesWrittenBy(reader, parents);
    return !written.has(pathBelow(kind === "glob" ? splitGlob(path).base : path, ""));
  });
}

/** Returns the directories above the jobs' outputs. Each path ends in a slash. */
function directoriesWrittenBy(reader: PointReader, jobs: readonly LineageId[]): Set<string> {
  const directories = new Set<string>();
  for (const { path } of jobs.flatMap((id) => lineageOf(reader, id)?.outputs ?? [])) {
    for (const { index } of path.matchAll(/\//g)) directories.add(path.slice(0, index + 1));
  }
  return directories;
}

export async function* recordsOf(reader: StateReader): AsyncGenerator<[LineageId, Lineage]> {
  const fetch = (last?: KeyValue) =>
    reader.iterate(lineageRange(last && lineageOfKey(last[0])), pageLimit);
  for await (const rows of pagesUntilShort(pageLimit, fetch)) {
    for (const [key, value] of rows) yield [lineageOfKey(key), decode(lineageSchema, value, key)];
  }
}

function parentsOf(reader: PointReader, id: LineageId, record: Lineage): LineageId[] {
  const replaced = record.inputs.filter((input) => isReplaced(reader, input));
  const producers = [
    ...producersOf(reader, originalOf(reader, record)),
    // The original may have been archived, and then may have lost its expansion.
    ...(record.history?.copies === "checkout" ? (record.history.upstream ?? []) : []).map(
      ({ run }) => run,
    ),
    ...replaced.flatMap(({ path }) => producerAt(reader, path) ?? []),
  ];
  const parents = new Set(producers.flatMap((each) => currentVersionOf(reader, each)));
  parents.delete(id);
  return [...parents].sort((a, b) => a - b);
}

/** Returns the run that a checkout has copied. Only that has expanded its directories and globs. */
function originalOf(reader: PointReader, record: Lineage): Lineage {
  const { copies, source } = record.history ?? {};
  const copied = copies === "checkout" ? source && lineageOf(reader, source) : undefined;
  return copied === undefined ? record : originalOf(reader, copied);
}

/** Returns the version that represents a job in graphs, unless the job was deleted. */
function currentVersionOf(reader: PointReader, id: LineageId): LineageId[] {
  const record = lineageOf(reader, id);
  const current = record?.isSuperseded === true ? versionsOf(reader, id, record)?.current : id;
  return record === undefined || current === undefined ? [] : [current];
}

/**
 * Returns whether the inode recorded for a job's input is no longer in the namespace. The input
 * must then be looked up by its path.
 */
function isReplaced(reader: PointReader, { inode }: LineageInput): boolean {
  return (inodeOf(reader, inode)?.nlink ?? 0) === 0 || pathOf(reader, inode) === undefined;
}

/** Returns the job whose output is at or above `path`. */
export function producerAt(reader: PointReader, path: string): LineageId | undefined {
  let at: InodeId | undefined = rootInodeId;
  for (const name of path.split("/").filter((each) => each !== "")) {
    at = edgeOf(reader, at, name)?.child;
    if (at === undefined) break;
    const producer = inodeOf(reader, at)?.lineage?.producer;
    if (producer !== undefined) return producer;
  }
  return undefined;
}

/** Returns whether the job reads this file, or anything in this directory. */
async function reads(
  reader: PointReader,
  record: Lineage,
  inode: InodeId,
  rest: () => Promise<void>,
): Promise<boolean> {
  if (record.inputs.some((input) => input.inode === inode)) return true;
  const path = pathOf(reader, inode);
  if (path === undefined) return false;
  const isDirectory = inodeOf(reader, inode)?.kind === "directory";
  let mayMatch = false;
  for (const input of record.inputs) {
    if (contains(path, input.path) && (isDirectory || isReplaced(reader, input))) return true;
    if (input.kind === "directory" && contains(input.path, path)) return true;
    mayMatch ||= input.kind === "glob" && contains(splitGlob(input.path).base, path);
  }
  for (let page = 1; mayMatch && page < inputPageCount(record); page++) {
    await rest();
    if (inputPageOf(reader, record, page).some((file) => contains(path, file.path))) return true;
  }
  return false;
}

function contains(outer: string, inner: string): boolean {
  return pathBelow(inner, "").startsWith(pathBelow(outer, ""));
}
