/**
 * A state machine fixture that round-trips entries through their encoding and checks invariants.
 */
import assert from "node:assert/strict";
import type { ErrorCode } from "../../../src/lib/errors.ts";
import {
  type InodeId,
  rootInodeId,
  type SessionId,
  type WritebackOpId,
  type WorkerId,
  type WriteId,
} from "../../../src/lib/ids.ts";
import { decode, encode } from "../../../src/lib/codec/schema.ts";
import { type AppliedEntry, applyEntry, rangesOf } from "../../../src/master/state/machine.ts";
import {
  edgeRange,
  inodeAtEnd,
  inodeKey,
  nameOfEdge,
} from "../../../src/master/state/core/keys.ts";
import type { Inode, Worker } from "../../../src/master/state/core/model.ts";
import { type WritebackOp, writebackOp } from "../../../src/master/state/core/records/writeback.ts";
import { inode } from "../../../src/master/state/core/model.ts";
import { treeDirectory } from "../../../src/master/state/core/records/tree-ops.ts";
import { edgeOf, inodeOf, workerOf } from "../../../src/master/state/core/queries.ts";
import { resolvePath } from "../../../src/master/state/namespace/path-walk.ts";
import {
  type CommandResult,
  commandResult,
  type Done,
} from "../../../src/rpc/protocol/command-result.ts";
import {
  type Command,
  type EntryPayload,
  entryPayload,
  type Request,
} from "../../../src/rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../src/rpc/protocol/commands/leader-ufs.ts";
import type { Actor, FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import type { Extent } from "../../../src/rpc/protocol/types/layouts.ts";
import { UsageLedger } from "../../../src/master/state/context/usage-ledger.ts";
import { checkInvariants } from "./invariants.ts";
import { InspectableState } from "./inspectable-state.ts";
import { formatVersion } from "../../../src/lib/codec/format-version.ts";

export type { Done };
type CommandOf<K extends Command["kind"]> = Extract<Command, { kind: K }>;

export const leader = 0 as SessionId;
export const blockSizeBytes = 100;

/** Builds a request with default fields. */
export function requestOf(commands: readonly Command[], overrides: Partial<Request> = {}): Request {
  return {
    session: leader,
    sequence: 0,
    acknowledgedBelow: 0,
    atomic: false,
    commands,
    caller: "superuser",
    ...overrides,
  };
}

/**
 * Normalizes results as clients receive them, so that absent and undefined fields compare equal.
 */
export function asSent(results: readonly (readonly CommandResult[])[]): unknown {
  return results.map((each) => each.map((result) => commandResult.toWire(result)));
}

export class Machine {
  readonly state = new InspectableState();
  readonly entries: EntryPayload[] = [];
  /** The result of each entry. */
  readonly applied: AppliedEntry[] = [];
  clusterTimeMs = 1000;
  /** Whether invariants are checked after each entry; they take time that grows with the state. */
  isChecked = true;
  /** Whether to send each request twice and check that the retry is idempotent. */
  isAskedTwice = false;
  /** The leader's wall clock in seconds. Advances automatically. */
  wallSeconds = 1_700_000_000;
  #sequences = new Map<SessionId, number>();

  /** Creates a cluster whose root is loaded from an empty UFS. */
  static make(): Machine {
    const machine = new Machine();
    machine.done(bootstrapCommand);
    machine.done(pageOf(rootInodeId, [], { listedAtIndex: 1 }));
    return machine;
  }

  get index(): number {
    return this.entries.length;
  }

  apply(...requests: Request[]): AppliedEntry {
    this.wallSeconds++;
    return this.applyEntry({
      clusterTimeMs: this.clusterTimeMs,
      wallTime: { sec: this.wallSeconds, nsec: 0 },
      requests,
    });
  }

  applyEntry(entry: EntryPayload): AppliedEntry {
    const received = decode(entryPayload, encode(entryPayload, entry), "entry");
    this.entries.push(received);
    const ranges = rangesOf(received, this.state);
    // In-memory loads are synchronous, but scans of unloaded ranges still fail.
    void this.state.load(ranges);
    const applied = applyEntry(this.state, this.index, received);
    this.applied.push(applied);
    this.state.release(ranges);
    this.state.applied(this.index, 1);
    if (this.isChecked) checkInvariants(this.state);
    return applied;
  }

  /** Applies one command in its own entry. */
  run(command: Command, session: SessionId = leader): CommandResult {
    return this.#ask([command], { session })[0]!;
  }

  /** Like `run`, but as the given user. */
  runAs(caller: Actor, command: Command, session: SessionId = leader): CommandResult {
    return this.#ask([command], { session, caller })[0]!;
  }

  /** Applies the commands as one request and asserts that all succeed. */
  allDone(commands: readonly Command[], session: SessionId = leader): void {
    for (const result of this.#ask(commands, { session })) {
      assert.ok(result.ok, `refused: ${JSON.stringify(result)}`);
    }
  }

  nextSequence(session: SessionId): number {
    return this.#sequences.get(session) ?? 0;
  }

  #ask(commands: readonly Command[], by: { session: SessionId; caller?: Actor }) {
    const sequence = this.nextSequence(by.session);
    this.#sequences.set(by.session, sequence + 1);
    const request = requestOf(commands, { ...by, sequence, acknowledgedBelow: sequence });
    const { results } = this.apply(request);
    if (this.isAskedTwice && by.session !== leader) {
      const before = this.state.entries("inode/");
      assert.deepEqual(asSent(this.apply(request).results), asSent(results));
      assert.deepEqual(this.state.entries("inode/"), before);
    }
    return results[0]!;
  }

  done(command: Command, session: SessionId = leader): Done {
    const result = this.run(command, session);
    assert.ok(result.ok, `${command.kind} was refused: ${JSON.stringify(result)}`);
    return result;
  }

  refused(code: ErrorCode, command: Command, session: SessionId = leader): string {
    const before = this.state.entries("inode/");
    const result = this.run(command, session);
    assert.ok(!result.ok, `${command.kind} was done`);
    assert.equal(result.code, code, result.detail);
    const after = this.state.entries("inode/");
    // A lease conflict changes the state by recalling the lease.
    if (code !== "LeaseConflict") assert.deepEqual(after, before, "a refusal changed an inode");
    return result.detail;
  }

  openSession(timeoutMs = 30_000): SessionId {
    return this.done({ kind: "openSession", clientName: "test", timeoutMs }).session!;
  }

  worker(uuid: string): WorkerId {
    const address = "127.0.0.1:1";
    return this.done({ kind: "registerWorker", uuid, host: "host", address, tiers: [] }).worker!;
  }

  /** Registers a known worker again, with these changes. */
  changeWorker(id: WorkerId, changes: Partial<Pick<Worker, "zone" | "tiers">>): void {
    this.done({ kind: "registerWorker", ...workerOf(this.state, id)!, ...changes });
  }

  /** Creates an inode at an absolute path whose parent exists, and returns its status. */
  create(
    path: string,
    overrides: Partial<CommandOf<"create">> = {},
    session: SessionId = leader,
  ): FileStatus {
    return this.done(createCommand(this.at(parentOf(path)).id, nameOf(path), overrides), session)
      .status!;
  }

  mkdir(path: string, overrides: Partial<CommandOf<"create">> = {}): FileStatus {
    return this.create(path, { fileKind: "directory", ...overrides });
  }

  /** Creates a file and writes `size` bytes in one commit. */
  write(
    path: string,
    size: number,
    of: { holders: readonly WorkerId[]; wanted?: number; session: SessionId } & Partial<
      CommandOf<"create">
    >,
  ): { inode: InodeId; writeId: WriteId } {
    const { holders, wanted, session, ...rest } = of;
    const made = this.done(
      createCommand(this.at(parentOf(path)).id, nameOf(path), { lease: true, ...rest }),
      session,
    );
    const inode = made.status!.inode;
    const writeId = made.writeId!;
    const extents = extentsOver(writeId, 0, size);
    const commit = { inode, writeId, size, extents, holders, wanted, release: true };
    this.done(commitCommand(commit), session);
    return { inode, writeId };
  }

  /** Removes a tree, in one command if allowed and otherwise entry by entry. */
  removeTree(parent: InodeId, name: string): CommandResult {
    const result = this.run({ kind: "deleteTree", parent, name });
    if (result.ok || result.code !== "NotEmpty") return result;
    const directory = this.child(parent, name)!;
    if (!this.inode(directory).loaded) this.done(pageOf(directory, []));
    for (const [key] of this.state.entries(edgeRange(directory).from)) {
      this.removeTree(directory, nameOfEdge(key));
    }
    return this.done({ kind: "rmdir", parent, name });
  }

  at(path: string): Inode {
    const found = resolvePath(this.state, path, { caller: "superuser" });
    assert.ok(found.found, `"${path}" does not exist`);
    return found.inode;
  }

  exists(path: string): boolean {
    return resolvePath(this.state, path, { caller: "superuser" }).found;
  }

  inode(id: InodeId): Inode {
    return inodeOf(this.state, id)!;
  }

  child(parent: InodeId, name: string): InodeId | undefined {
    return edgeOf(this.state, parent, name)?.child;
  }

  /** Returns the unfinished directories of tree operations, with their cursors. */
  openTreeDirectories(): { directory: InodeId; after: string | undefined }[] {
    return this.state.entries("treedir/").map(([key, value]) => ({
      directory: inodeAtEnd(key),
      after: decode(treeDirectory, value, key).after,
    }));
  }

  /** Marks a directory as not yet loaded from the UFS. */
  unload(id: InodeId): void {
    const before = this.inode(id);
    this.state.write(inode, inodeKey(id), { ...before, loaded: false });
    const usage = new UsageLedger(this.state);
    usage.changed(before, this.inode(id));
    usage.write();
  }

  /** Returns the queued write-back operations in order. */
  pending(): WritebackOp[] {
    return this.state.entries("ufsop/").map(([key, value]) => decode(writebackOp, value, key));
  }

  /** Completes all queued write-back operations successfully. */
  settle(fingerprint = "print"): void {
    for (const op of this.pending()) this.ufsDone(op.id, { fingerprint });
  }

  ufsDone(op: WritebackOpId, how: { fingerprint?: string; error?: string } = {}): CommandResult {
    return this.run({ kind: "ufsDone", op, fingerprint: how.fingerprint, error: how.error });
  }
}

/** Options for a file or directory that is never written back. */
export const cacheOnly = { writeType: "MUST_CACHE" } as const;

export const bootstrapCommand: CommandOf<"bootstrap"> = {
  kind: "bootstrap",
  hiddenKey: "key",
  clusterId: "cluster",
  clusterName: "weir",
  blockSizeBytes,
  rootUri: "file:///root",
  rootOptions: {},
  uid: 0,
  gid: 0,
  version: formatVersion,
};

export function createCommand(
  parent: InodeId,
  name: string,
  overrides: Partial<CommandOf<"create">> = {},
): CommandOf<"create"> {
  return {
    kind: "create",
    parent,
    name,
    fileKind: "file",
    mode: 0o644,
    uid: 1000,
    gid: 1000,
    target: undefined,
    lease: false,
    exclusive: true,
    writeType: undefined,
    ...overrides,
  };
}

export function commitCommand(
  of: Pick<CommandOf<"commit">, "inode" | "writeId"> & Partial<CommandOf<"commit">>,
): CommandOf<"commit"> {
  return {
    kind: "commit",
    baseVersion: 1,
    size: 0,
    extents: [],
    holders: [],
    mtime: undefined,
    release: false,
    ...of,
  };
}

/** Returns extents that map file bytes [from, to) to the same block file offsets. */
export function extentsOver(writeId: WriteId, from: number, to: number): Extent[] {
  const extents: Extent[] = [];
  for (let at = from; at < to;) {
    const blockIndex = Math.floor(at / blockSizeBytes);
    const end = Math.min(to, (blockIndex + 1) * blockSizeBytes);
    const offset = at - blockIndex * blockSizeBytes;
    extents.push({ fileOffset: at, length: end - at, writeId, blockIndex, offset });
    at = end;
  }
  return extents;
}

export function entryOf(name: string, overrides: Partial<UfsEntry> = {}): UfsEntry {
  return {
    name,
    kind: "file",
    size: 250,
    mode: 0o644,
    uid: 7,
    gid: 8,
    mtime: { sec: 5, nsec: 6 },
    fingerprint: `print of ${name}`,
    target: undefined,
    ...overrides,
  };
}

export function pageOf(
  directory: InodeId,
  entries: readonly UfsEntry[],
  overrides: Partial<CommandOf<"loadPage">> = {},
): CommandOf<"loadPage"> {
  return {
    kind: "loadPage",
    directory,
    entries,
    listedAtIndex: 1_000_000,
    last: true,
    ...overrides,
  };
}

export function parentOf(path: string): string {
  return path.slice(0, Math.max(1, path.lastIndexOf("/")));
}

export function nameOf(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1);
}
