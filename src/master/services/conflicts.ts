/** The leader's part in conflicts: preparing the command that resolves one, and listing them. */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId, UfsOpId } from "../../lib/ids.ts";
import { decode } from "../../lib/schema.ts";
import { isExchangePath } from "../../lib/store-names.ts";
import type { Command } from "../../rpc/commands.ts";
import type { ConflictInfo, ConflictKind, UfsObstacle } from "../../rpc/conflicts.ts";
import { masterApi } from "../../rpc/master-api.ts";
import { maxExamples, newProblem, type Problem } from "../../rpc/problems.ts";
import type { RpcServer } from "../../rpc/server.ts";
import { NameTracker, nameOf } from "../state/conflicts.ts";
import { conflictPrefix, tombKey } from "../state/keys.ts";
import { conflict, type UfsOp } from "../state/model.ts";
import { edgeOf, mountOf, nextId, pathOf } from "../state/queries.ts";
import { prefixRange, type StateReader } from "../store/types.ts";
import type { DirectoryLoader } from "./directory-loader.ts";
import { pendingUfsOps } from "./listings.ts";
import { type MasterParts, readPoint } from "./parts.ts";

const pageLength = 1000;
/** How long and how often to wait for the queued removal of a name before it is looked up again. */
const [tombstonePauseMs, tombstonePauses] = [200, 150];

/** Scans the queue, which may be long, so that applying the command does not have to. */
export async function conflictCommand(
  reader: StateReader,
  op: UfsOp,
  obstacle: UfsObstacle,
): Promise<Command> {
  const scannedUpTo = (nextId(reader, "UfsOp") - 1) as UfsOpId;
  const tracker = new NameTracker(obstacle.path);
  const affected: UfsOpId[] = [];
  for await (const each of pendingUfsOps(reader, op.mountId)) {
    if (each.id > scannedUpTo) break;
    // Later operations may have overtaken a failed one, so its path may be out of date.
    if (each.id < op.id && each.failed !== undefined) continue;
    if (tracker.step(each) !== undefined) affected.push(each.id);
  }
  return { kind: "ufsConflict", op: op.id, obstacle, affected, scannedUpTo };
}

/**
 * Returns a function that loads the outside version at a path into the namespace. It is best
 * effort: the next sync of the directory does the same.
 */
export function resyncer(options: {
  readonly reader: StateReader;
  readonly loader: Pick<DirectoryLoader, "syncName">;
  readonly clock: Clock;
  readonly signal: AbortSignal;
}): (mount: MountId, path: string) => void {
  const { reader, loader, clock, signal } = options;
  const waiting = new Set<string>();
  const sync = async (parent: InodeId, name: string) => {
    const key = tombKey(parent, name);
    if (waiting.has(key)) return;
    waiting.add(key);
    for (let i = 0; i < tombstonePauses && !signal.aborted && reader.get(key) !== undefined; i++) {
      await sleepOn(clock, tombstonePauseMs, signal);
    }
    waiting.delete(key);
    await loader.syncName(parent, name, signal);
  };
  return (mount, path) => {
    let parent = mountOf(reader, mount)?.root;
    if (parent === undefined || path === "") return;
    const names = path.split("/");
    // After `rm -r`, the directories above it have to come back first.
    for (; names.length > 1; names.shift()) {
      const edge = edgeOf(reader, parent, names[0]!);
      if (edge?.kind !== "directory") break;
      parent = edge.child;
    }
    if (!isExchangePath(names[0]!)) sync(parent, names[0]!).catch(() => undefined);
  };
}

const details: Readonly<Record<ConflictKind, (name: string) => string>> = {
  copy: (name) => `Weir's version of "${name}", which was also changed in the UFS`,
  partialCopy: (name) =>
    `Weir's changes to "${name}", which was replaced or deleted in the UFS; unchanged ranges that were not cached are zeros`,
  interrupted: (name) => `an interrupted overwrite of "${name}", which has its old content again`,
  notDeleted: () => "not deleted, because it was changed in the UFS",
  notRenamed: () => "not renamed, because it was changed or deleted in the UFS",
  notLinked: () => "not linked, because the file was changed or deleted in the UFS",
};

/** One page of conflicts; `next` is the `after` of the following page. */
async function conflictsPage(
  reader: StateReader,
  after: string | undefined,
): Promise<{ conflicts: ConflictInfo[]; next: string | undefined }> {
  const range = prefixRange(conflictPrefix);
  const from = after === undefined ? range.from : `${conflictPrefix}${after}\0`;
  const rows = await reader.iterate({ ...range, from }, pageLength);
  const idOf = (key: string) => key.slice(conflictPrefix.length);
  const conflicts = rows.flatMap(([key, value]) => {
    const { kind, mountId, parent, name, path: original, at } = decode(conflict, value, key);
    const mount = mountOf(reader, mountId);
    if (mount === undefined) return [];
    const directory = pathOf(reader, parent);
    const path =
      directory === undefined
        ? `${pathOf(reader, mount.root) ?? ""}/${original}`
        : `${directory}/${name}`;
    const detail = details[kind](Buffer.from(nameOf(original), "latin1").toString());
    return [{ id: idOf(key), kind, path: path.replace(/^\/\//, "/"), detail, at }];
  });
  return { conflicts, next: rows.length < pageLength ? undefined : idOf(rows.at(-1)![0]) };
}

export async function findConflicts({
  reader,
}: {
  readonly reader: StateReader;
}): Promise<Problem[]> {
  let page = await conflictsPage(reader, undefined);
  while (page.conflicts.length === 0 && page.next !== undefined) {
    page = await conflictsPage(reader, page.next);
  }
  const count = page.conflicts.length;
  if (count === 0) return [];
  const noun =
    page.next !== undefined ? "or more conflicts" : count === 1 ? "conflict" : "conflicts";
  return [
    newProblem({
      kind: "conflicts",
      count,
      message: `${count} ${noun} with changes made directly in the UFS; the outside changes were kept`,
      hint: "List them with weir fs conflicts. Rename or remove each copy, or run: weir fs conflicts --dismiss",
      examples: page.conflicts.slice(0, maxExamples).map(({ path, detail }) => ({ path, detail })),
    }),
  ];
}

export function serveConflicts(server: RpcServer, parts: MasterParts): void {
  server.handle(masterApi.conflicts, async ({ caller, after }, { signal }) => {
    if (caller !== undefined) {
      throw new WeirError("NotPermitted", "Cannot list conflicts: only the superuser may");
    }
    await readPoint(parts, "linearizable", { signal });
    return conflictsPage(parts.store, after);
  });
}
