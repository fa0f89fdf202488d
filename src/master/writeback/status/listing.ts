/**
 * Lists the changes that have not reached the UFS: first the queued operations by mount and id, and
 * then, for a path, the files that have none.
 *
 * Invariants
 * 1. A page reads a bounded number of rows, so it may be empty although more follow.
 * 2. An ordinary user learns only names that a listing would show them now. An operation has the paths
 *    of the time at which it was queued, so they get its file's current path instead.
 */
import type { InodeId, MountId, WritebackOpId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type {
  WritebackCursor,
  WritebackEntry,
  WritebackListing,
} from "../../../rpc/protocol/master/storage.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { StateReader } from "../../metastore/types.ts";
import { namePages, pendingWritebackOpsPage } from "../../reads/listings.ts";
import { mayTraverse } from "../../state/access/visibility.ts";
import type { Inode, Mount } from "../../state/core/model.ts";
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import {
  edgeOf,
  inodeOf,
  inodeUsageOf,
  may,
  mountsOf,
  pathOf,
  primaryLinkOf,
} from "../../state/core/queries.ts";
import { persistOpOf, touchesPath } from "../../state/core/op-queries.ts";
import { ufsPathOf } from "../../state/mounts/ufs-paths.ts";
import { behindSinceMs } from "./backlog-age.ts";
import { explainOp, explainUnqueued, type WaitSources } from "./reasons.ts";

export interface ListingSources extends WaitSources {
  readonly reader: StateReader;
  readonly wallMs: number;
}

export interface ListingRequest {
  /** The file or directory to list; undefined for the whole queue, which only a superuser may see. */
  readonly top: Inode | undefined;
  readonly caller: Actor;
  readonly after: WritebackCursor | undefined;
  readonly onlyFailed: boolean;
  readonly limit: number;
}

const pageLength = 500;
const maxPageSize = 1000;
/** The rows that a page may read. A progress line reads fewer, because it is polled every second. */
const maxScanned = { listing: 10_000, progress: 500 };

/** The same for everyone, in place of a UFS's own message, which may name other users' files. */
const errorTexts: Readonly<Record<string, string>> = {
  NoSpace: "the UFS has no space left",
  PermissionDenied: "the UFS denies access",
};

export async function listWriteback(
  sources: ListingSources,
  request: ListingRequest,
): Promise<WritebackListing> {
  const { top, caller, after, onlyFailed } = request;
  const max = Math.min(request.limit, maxPageSize);
  const page = { writeback: [] as WritebackEntry[], unqueued: [] as Unqueued[] };
  let left = maxScanned.listing;
  const isFull = () => page.writeback.length + page.unqueued.length >= max || left-- <= 0;
  const mounts = after?.names === undefined ? mountsAt(sources.reader, top) : [];
  for (const mount of mounts.filter(({ id }) => id >= (after?.mountId ?? 0))) {
    const start = { mountId: mount.id, op: 0 as WritebackOpId };
    let next: WritebackCursor = after?.mountId === mount.id ? after : start;
    const entryOf = entriesOf(sources, mount, request);
    for (let ops: WritebackOp[] | undefined; ops === undefined || ops.length === pageLength;) {
      const range = { after: next.op, limit: pageLength };
      ops = await pendingWritebackOpsPage(sources.reader, mount.id, range);
      for (const op of ops) {
        if (isFull()) return { ...page, next };
        const ahead = next.ahead ?? 0;
        next = { mountId: mount.id, op: op.id, ahead: ahead + 1 };
        const entry = onlyFailed && op.failed === undefined ? undefined : entryOf(op, ahead);
        if (entry !== undefined) page.writeback.push(entry);
      }
    }
  }
  if (top === undefined || onlyFailed) return { ...page, next: undefined };
  const base = pathOf(sources.reader, top.id) ?? "";
  let names = after?.names ?? [];
  for await (const found of filesAt(sources.reader, caller, top, { names: [], after: names })) {
    if (isFull())
      return { ...page, next: { mountId: 0 as MountId, op: 0 as WritebackOpId, names } };
    names = found.names;
    const wait = explainUnqueued(sources.reader, found.node);
    const path = [base.replace(/\/$/, ""), ...names].join("/");
    if (wait !== undefined) page.unqueued.push({ path, mountId: found.node.mountId, wait });
  }
  return { ...page, next: undefined };
}

type Unqueued = WritebackListing["unqueued"][number];

/**
 * Returns one line on what the write-back at `top` waits for, or undefined if nothing is known to. It
 * describes the first change that is held up by an error, or else the first of all.
 */
export async function describeWait(
  sources: ListingSources,
  request: Pick<ListingRequest, "top" | "caller">,
): Promise<string | undefined> {
  const { reader, queue } = sources;
  const { top, caller } = request;
  let first: string | undefined;
  let backlog = 0;
  for (const mount of mountsAt(reader, top)) {
    const range = { after: undefined, limit: maxScanned.progress };
    const ops = await pendingWritebackOpsPage(reader, mount.id, range);
    if (ops.length === range.limit) backlog += mount.pendingOps;
    const own = top?.mountId === mount.id ? persistOpOf(reader, top) : undefined;
    const isOwnBeyond = own !== undefined && own.id > (ops.at(-1)?.id ?? 0);
    const entryOf = entriesOf(sources, mount, request);
    for (const [index, op] of [...ops, ...(isOwnBeyond ? [own] : [])].entries()) {
      const hasError = (op.failed ?? queue.progressOf(mount.id, op.id))?.error !== undefined;
      if (first !== undefined && !hasError) continue;
      const entry = entryOf(op, index < ops.length ? index : undefined);
      if (entry === undefined) continue;
      const { head } = explainOp(sources, op);
      const progress = queue.progressOf(head.mountId, head.id);
      const error = entry.error ?? errorFor(head, progress, caller === "superuser");
      const line = `operation ${op.id} ${entry.wait.detail}`;
      if (error !== undefined) return `${line}; last error: ${error}`;
      first ??= line;
    }
  }
  const unqueued = top && explainUnqueued(reader, top);
  if (first === undefined && unqueued !== undefined) return `the file ${unqueued.detail}`;
  return first ?? (backlog > 0 ? `behind a backlog of up to ${backlog} operations` : undefined);
}

/** Returns the mounts that have operations and may have some at `top`, in id order. */
function mountsAt(reader: StateReader, top: Inode | undefined): Mount[] {
  const path = top && pathOf(reader, top.id);
  const isAt = ({ id, root }: Mount) =>
    top === undefined || id === top.mountId || isWithin(pathOf(reader, root), path);
  // In id order, mounts that are added between two pages come last.
  return mountsOf(reader)
    .filter((mount) => mount.pendingOps > 0 && isAt(mount))
    .sort((a, b) => a.id - b.id);
}

function isWithin(path: string | undefined, top: string | undefined): boolean {
  if (path === undefined || top === undefined) return false;
  return top === "/" || path === top || path.startsWith(`${top}/`);
}

/** Returns a function that describes an operation, unless it is elsewhere or hidden from the caller. */
function entriesOf(
  sources: ListingSources,
  mount: Mount,
  { top, caller }: Pick<ListingRequest, "top" | "caller">,
): (op: WritebackOp, ahead: number | undefined) => WritebackEntry | undefined {
  const { reader, queue, wallMs } = sources;
  const root = pathOf(reader, mount.root) ?? "/";
  const topPath = top && pathOf(reader, top.id);
  const inUfs = top?.mountId === mount.id ? ufsPathOf(reader, top) : "";
  const mayList = (id: InodeId | undefined) => {
    const directory = id && inodeOf(reader, id);
    if (directory === undefined || caller === "superuser") return directory !== undefined;
    return may(reader, caller, directory, permission.read) && mayTraverse(reader, caller, id!);
  };
  /** The current path of the entry that `op` changes, if it is at `top` and visible. */
  const currentPathOf = ({ action, tombstone }: WritebackOp): string | undefined => {
    const isDelete = action.kind === "delete";
    const id = isDelete ? tombstone?.directory : action.inode;
    const path = id && pathOf(reader, id);
    if (id === undefined || path === undefined || !isWithin(path, topPath)) return undefined;
    // Every directory from `top` down must be listable, or the path would reveal a name in it.
    for (let at = id; at !== top!.id;) {
      const parent = primaryLinkOf(reader, at)?.parent;
      if (!mayList(parent)) return undefined;
      at = parent!;
    }
    if (!isDelete) return path;
    // The directory may have been private while the name existed.
    const isOwn = caller === "superuser" || inodeOf(reader, id)!.uid === caller.uid;
    return isOwn ? `${path.replace(/\/$/, "")}/${tombstone!.name}` : undefined;
  };
  return (op, ahead) => {
    const { id, action, failed } = op;
    let path = action.kind === "rename" ? action.from : action.path;
    let to = action.kind === "rename" ? action.to : undefined;
    let showsError = true;
    if (caller !== "superuser") {
      const current = currentPathOf(op)?.slice(root === "/" ? 1 : root.length + 1);
      if (current === undefined) return undefined;
      showsError = action.kind === "persist" && action.primary && current === path;
      [path, to] = [current, undefined];
    } else if (inUfs !== "" && !isAtPath(op, inUfs) && currentPathOf(op) === undefined) {
      return undefined;
    }
    const progress = queue.progressOf(mount.id, id);
    const sinceMs = behindSinceMs(reader, op);
    const isInFlight = progress?.isInFlight === true;
    return {
      op: id,
      mountId: mount.id,
      mount: root,
      // For the path, the copy of a restore is an upload.
      kind: action.kind === "restore" ? "persist" : action.kind,
      path,
      to,
      state: failed !== undefined ? "failed" : isInFlight ? "inFlight" : "waiting",
      attempts: failed?.attempts ?? progress?.attempts ?? 0,
      error: errorFor(op, progress, showsError),
      ageMs: sinceMs === undefined ? undefined : Math.max(0, Math.floor(wallMs - sinceMs)),
      wait: explainOp(sources, op, ahead).wait,
    };
  };
}

/** Whether the operation is at or below `path`, or moves or removes an ancestor. */
function isAtPath(op: WritebackOp, path: string | undefined): boolean {
  if (path === undefined || !touchesPath(op, path)) return false;
  const { action } = op;
  return action.kind === "rename" || action.kind === "delete" || isWithin(action.path, path);
}

function errorFor(
  { failed }: WritebackOp,
  progress: { error: string | undefined; errorCode: string | undefined } | undefined,
  isVerbatim: boolean,
): string | undefined {
  const error = failed?.error ?? progress?.error;
  if (error === undefined || isVerbatim) return error;
  const code = failed?.code ?? progress?.errorCode ?? "Internal";
  return errorTexts[code] ?? `write-back fails with ${code}`;
}

/**
 * Yields `node` if it is no directory, or else the entries below it that follow the path `after`, depth
 * first. Skips the subdirectories without unpersisted bytes, and those that the caller may not list.
 */
async function* filesAt(
  reader: StateReader,
  caller: Actor,
  node: Inode,
  { names, after }: { readonly names: readonly string[]; readonly after: readonly string[] },
): AsyncGenerator<{ readonly names: readonly string[]; readonly node: Inode }, void> {
  if (node.kind !== "directory") {
    if (names.length === 0) yield { names, node };
    return;
  }
  if (!may(reader, caller, node, permission.read | permission.execute)) return;
  const below = (name: string, child: Inode | undefined, rest: readonly string[]) => {
    const usage = child?.kind === "directory" ? inodeUsageOf(reader, child.id)?.usage : undefined;
    if (!usage?.unpersistedBytes && !usage?.unpersistedBytesAbove) return [];
    return filesAt(reader, caller, child!, { names: [...names, name], after: rest });
  };
  const [last, ...rest] = after;
  const resumed = last === undefined ? undefined : edgeOf(reader, node.id, last);
  if (resumed !== undefined) yield* below(last!, inodeOf(reader, resumed.child), rest);
  for await (const page of namePages(reader, node.id, pageLength, last)) {
    for (const { name, child } of page) {
      const found = inodeOf(reader, child);
      if (found !== undefined) yield { names: [...names, name], node: found };
      yield* below(name, found, []);
    }
  }
}
