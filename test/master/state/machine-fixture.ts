/** A state machine as tests drive it: entries go through their wire form, and the state's invariants are checked. */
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
import { NewNames } from "../../../src/master/state/namespace/new-names.ts";
import {
  edgeRange,
  inodeAtEnd,
  inodeKey,
  nameOfEdge,
} from "../../../src/master/state/core/keys.ts";
import type { Inode, WritebackOp } from "../../../src/master/state/core/model.ts";
import { inode, treeDirectory, writebackOp } from "../../../src/master/state/core/model.ts";
import { edgeOf, inodeOf } from "../../../src/master/state/core/queries.ts";
import { resolvePath } from "../../../src/master/state/namespace/path-walk.ts";
import { type CommandResult, commandResult } from "../../../src/rpc/protocol/command-result.ts";
import {
  type Command,
  type EntryPayload,
  entryPayload,
  type Request,
} from "../../../src/rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../src/rpc/protocol/leader-commands.ts";
import type { Caller, Extent, FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { UsageLedger } from "../../../src/master/state/quotas/usage-ledger.ts";
import { checkInvariants } from "./invariants.ts";
import { InspectableState } from "./inspectable-state.ts";

export type Done = Extract<CommandResult, { ok: true }>;
type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

export const leader = 0 as SessionId;
export const blockSizeBytes = 100;

/** A request with what tests rarely say. */
export function requestOf(commands: readonly Command[], overrides: Partial<Request> = {}): Request {
  return {
    session: leader,
    sequence: 0,
    acknowledgedBelow: 0,
    atomic: false,
    commands,
    ...overrides,
  };
}

/** Answers as clients get them: whether a field is absent or undefined depends on where a record came from. */
export function asSent(results: readonly (readonly CommandResult[])[]): unknown {
  return results.map((each) => each.map((result) => commandResult.toWire(result)));
}

export class Machine {
  readonly state = new InspectableState();
  readonly entries: EntryPayload[] = [];
  /** What came of each of them. */
  readonly applied: AppliedEntry[] = [];
  /** What it learned from the entries so far; undefined: it learns nothing. */
  newNames: NewNames | undefined = new NewNames();
  clusterTimeMs = 1000;
  /** Whether invariants are checked after each entry; they take time that grows with the state. */
  isChecked = true;
  /** Whether clients do not hear their first answer: they ask a second time, get the same, and nothing else comes of it. */
  isAskedTwice = false;
  /** Seconds of the leader's wall clock; moves on by itself. */
  wallSeconds = 1_700_000_000;
  #sequences = new Map<SessionId, number>();

  /** A cluster with the root loaded, as if its store were empty. */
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
    // In the heap all is at hand at once; what was not asked for is refused all the same.
    void this.state.load(ranges);
    const applied = applyEntry(this.state, this.index, received, this.newNames);
    this.applied.push(applied);
    this.state.release(ranges);
    this.state.applied(this.index, 1);
    if (this.isChecked) checkInvariants(this.state);
    return applied;
  }

  /** One command in an entry of its own. */
  run(command: Command, session: SessionId = leader): CommandResult {
    return this.#ask([command], { session })[0]!;
  }

  /** As `run`, asked for by a user. */
  runAs(caller: Caller, command: Command, session: SessionId = leader): CommandResult {
    return this.#ask([command], { session, caller })[0]!;
  }

  /** Commands of one request, all done. */
  allDone(commands: readonly Command[], session: SessionId = leader): void {
    for (const result of this.#ask(commands, { session })) {
      assert.ok(result.ok, `refused: ${JSON.stringify(result)}`);
    }
  }

  #ask(commands: readonly Command[], by: Pick<Request, "session" | "caller">) {
    const sequence = this.#sequences.get(by.session) ?? 0;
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
    // A lease that is not to be had is recalled.
    if (code !== "LeaseConflict") assert.deepEqual(after, before, "a refusal changed an inode");
    return result.detail;
  }

  openSession(timeoutMs = 30_000): SessionId {
    return this.done({ kind: "openSession", clientName: "test", timeoutMs }).id as SessionId;
  }

  worker(uuid: string): WorkerId {
    const address = "127.0.0.1:1";
    return this.done({ kind: "registerWorker", uuid, host: "host", address, tiers: [] })
      .id as WorkerId;
  }

  /** The status of a new file, directory … at an absolute path whose parent exists. */
  create(
    path: string,
    overrides: Partial<Of<"create">> = {},
    session: SessionId = leader,
  ): FileStatus {
    return this.done(createCommand(this.at(parentOf(path)).id, nameOf(path), overrides), session)
      .status!;
  }

  mkdir(path: string, overrides: Partial<Of<"create">> = {}): FileStatus {
    return this.create(path, { fileKind: "directory", ...overrides });
  }

  /** A file with `size` bytes in one write, as a client leaves it behind. */
  write(
    path: string,
    size: number,
    of: { holders: readonly WorkerId[]; wanted?: number; session: SessionId } & Partial<
      Of<"create">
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

  /** Removes a name with all below it: at once where that is allowed, else name by name. */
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
    const found = resolvePath(this.state, path);
    assert.ok(found.found, `"${path}" does not exist`);
    return found.inode;
  }

  exists(path: string): boolean {
    return resolvePath(this.state, path).found;
  }

  inode(id: InodeId): Inode {
    return inodeOf(this.state, id)!;
  }

  child(parent: InodeId, name: string): InodeId | undefined {
    return edgeOf(this.state, parent, name)?.child;
  }

  /** Directories that operations on trees have not finished, and the name up to which each is done. */
  openTreeDirectories(): { directory: InodeId; after: string | undefined }[] {
    return this.state.entries("treedir/").map(([key, value]) => ({
      directory: inodeAtEnd(key),
      after: decode(treeDirectory, value, key).after,
    }));
  }

  /** Makes a directory one whose names in the store nobody has asked for yet. */
  unload(id: InodeId): void {
    const before = this.inode(id);
    this.state.write(inode, inodeKey(id), { ...before, loaded: false });
    const usage = new UsageLedger(this.state);
    usage.changed(before, this.inode(id));
    usage.write();
  }

  /** Side effects that wait, in order. */
  pending(): WritebackOp[] {
    return this.state.entries("ufsop/").map(([key, value]) => decode(writebackOp, value, key));
  }

  /** Executes all that waits, as if a store did it. */
  settle(fingerprint = "print"): void {
    for (const op of this.pending()) this.ufsDone(op.id, { fingerprint });
  }

  ufsDone(op: WritebackOpId, how: { fingerprint?: string; error?: string } = {}): CommandResult {
    return this.run({ kind: "ufsDone", op, fingerprint: how.fingerprint, error: how.error });
  }
}

/** Options for a file or directory that is never written back. */
export const cacheOnly = { writeType: "MUST_CACHE" } as const;

export const bootstrapCommand: Of<"bootstrap"> = {
  kind: "bootstrap",
  clusterId: "cluster",
  clusterName: "weir",
  blockSizeBytes,
  rootUri: "file:///root",
  rootOptions: {},
  uid: 0,
  gid: 0,
};

export function createCommand(
  parent: InodeId,
  name: string,
  overrides: Partial<Of<"create">> = {},
): Of<"create"> {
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
  of: Pick<Of<"commit">, "inode" | "writeId"> & Partial<Of<"commit">>,
): Of<"commit"> {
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

/** Bytes [from, to) of a file, at the same place in the block file. */
export function extentsOver(writeId: WriteId, from: number, to: number): Extent[] {
  const extents: Extent[] = [];
  for (let at = from; at < to; ) {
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
  overrides: Partial<Of<"loadPage">> = {},
): Of<"loadPage"> {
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
