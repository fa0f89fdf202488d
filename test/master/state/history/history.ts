/** Generates random histories with several clients, batches and retries, and checks each entry. */
import assert from "node:assert/strict";
import { type Random, seededRandom } from "../../../../src/lib/clock.ts";
import type { InodeId, SessionId } from "../../../../src/lib/ids.ts";
import { decode } from "../../../../src/lib/codec/schema.ts";
import { firstIdOf } from "../../../../src/master/state/core/keys.ts";
import { type AppliedEntry, applyEntry, rangesOf } from "../../../../src/master/state/machine.ts";
import { edge } from "../../../../src/master/state/core/model.ts";
import type { CommandResult } from "../../../../src/rpc/protocol/command-result.ts";
import type { Command, EntryPayload, Request } from "../../../../src/rpc/protocol/commands.ts";
import { MemoryMetastore } from "../../../support/fakes/memory-metastore.ts";
import { leader, Machine, pageOf, requestOf } from "../machine-fixture.ts";
import { Jobs } from "../lineage/jobs-fixture.ts";
import { union } from "../union-fixture.ts";
import { buildOf, dataSetsOf } from "../../../../src/master/state/core/data-sets.ts";
import { workKey } from "../../../../src/rpc/protocol/data-sets.ts";
import { clientMakers } from "./client-commands.ts";
import { leaderMakers } from "./leader-commands.ts";
import { type Makers, Present } from "./present.ts";
import { Upload } from "../upload-fixture.ts";
import { rootInodeId } from "../../../../src/lib/ids.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";

const makers: Makers<Command["kind"]> = { ...clientMakers, ...leaderMakers };
export const allKinds = Object.keys(makers) as readonly Command["kind"][];
/** Destructive commands are rare, so that objects live long enough to be used. */
const rare: ReadonlySet<Command["kind"]> = new Set([
  ...(["deleteTree", "unmount", "rmdir", "closeSession", "workerLost", "deleteLineage"] as const),
  ...(["forgetWorker", "drainWorker", "workerSuspect"] as const),
  ...(["deleteDataPolicy", "bootstrap", "refuseCommand", "touchSessions"] as const),
]);
/** These commands create the objects that other commands need, or rarely succeed. */
const frequent: ReadonlySet<Command["kind"]> = new Set([
  ...(["create", "commit", "lease", "ufsDone", "loadPage", "startAttempt"] as const),
  ...(["rename", "ufsFailed", "discardWriteback"] as const),
  ...(["startBlockFileGc", "moveExtents", "reserveInodes", "createFile"] as const),
  ...(["startCompaction", "compactContent", "stepRestore"] as const),
]);
const clientKinds = byWeight(Object.keys(clientMakers));
const leaderKinds = byWeight(Object.keys(leaderMakers));

/** Repeats each kind according to its weight. */
function byWeight(kinds: readonly string[]): readonly Command["kind"][] {
  return (kinds as readonly Command["kind"][]).flatMap((kind) => {
    const weight = frequent.has(kind) ? 16 : rare.has(kind) ? 1 : 4;
    return Array.from({ length: weight }, () => kind);
  });
}

/** Requests that a client may send again. */
const rememberedRequests = 20;

/** Entries between full invariant checks, which dominate the run time. */
const entriesPerCheck = 3;

export class History {
  readonly machine: Machine;
  /** State of the same history without rejected commands and retries. */
  readonly #clean = new MemoryMetastore();
  readonly #sequences = new Map<SessionId, number>();
  readonly #sent: Request[] = [];
  /** Number of setup entries before the first random one. */
  readonly #first: number;

  constructor() {
    this.machine = union();
    // Random commands would rarely get as far as a job with a differing result.
    const jobs = new Jobs(this.machine, this.machine.worker("one"));
    const job = jobs.record(["parts/", "log"]);
    this.machine.done(jobs.stage(job, ["a"]));
    const differing = jobs.record(["random"]);
    for (const size of [1, 2]) this.machine.run(jobs.stage(differing, [], size));
    // Likewise for replaced runs, without and with kept outputs.
    let replaces = jobs.record(["model"]);
    this.machine.done(jobs.stage(replaces, []));
    for (const keeps of [false, true]) {
      replaces = jobs.record(["model"], { replaces });
      this.machine.done({ ...jobs.stage(replaces, []), keeps });
    }
    // Likewise for a running attempt, which can be committed.
    jobs.stage(jobs.record(["running"]), []);
    const two = this.machine.worker("two");
    for (let i = 0; i < 3; i++) {
      // Likewise for a finished unnamed file, which can be published, and for multipart uploads.
      const session = this.machine.openSession();
      this.machine.write("/new", 1, { session, holders: [two], exclusive: true, unnamed: true });
      const upload = new Upload(this.machine, { session, holders: [two], directory: rootInodeId });
      upload.put(1, 150);
      upload.part(2, 10);
      upload.startJoin();
      this.#sequences.set(session, this.machine.nextSequence(session));
    }
    // Likewise for files in the trash.
    const { inode } = this.machine.mkdir("/bin");
    const policy = { ...noPolicy, trashSeconds: 60 };
    this.machine.done({ kind: "setPathPolicy", inode, policy });
    for (const name of ["a", "b"]) {
      this.machine.create(`/bin/${name}`);
      this.machine.done({ kind: "unlink", parent: inode, name, held: false });
    }
    this.machine.done({ kind: "clearPathPolicy", inode, keys: [] });
    // Likewise for a stored file that is removed and created again.
    this.machine.create("/bin/saved");
    const stored = { fingerprint: "print", size: 0, mtime: { sec: 1, nsec: 0 } };
    const op = this.machine.pending().at(-1)!.id;
    this.machine.done({ kind: "ufsDone", op, fingerprint: "print", error: undefined, stored });
    this.machine.done({ kind: "unlink", parent: inode, name: "saved", held: false });
    this.machine.create("/bin/saved");
    // Likewise for a data set with a replaced generation.
    const place = { parent: rootInodeId, name: "set", uri: "file:///set", options: {} };
    this.machine.done({ kind: "mount", ...place, readOnly: true, immutable: true });
    const { id: mount } = dataSetsOf(this.machine.state)[0]!;
    for (const rows of [1, 2]) {
      this.machine.done({ kind: "syncDataSet", mount, source: undefined, listsAll: false });
      const { id: build, pending } = buildOf(this.machine.state, { id: mount })!;
      const file = { path: "part", fingerprint: "f", size: 9, id: "0".repeat(22), footerOffset: 5 };
      const part = {
        firstKey: "a",
        lastKey: "b",
        rows,
        files: rows,
        bytes: 5,
        upLinks: 0,
        digest: 1,
        ...file,
      };
      const done = { parts: [part], rest: [], skipped: 0, hasPrivate: false };
      this.machine.done({
        kind: "addIndexPart",
        mount,
        build,
        work: workKey(pending[0]!),
        ...done,
      });
    }
    // Likewise for a running restore.
    const bucket = { parent: rootInodeId, name: "past", uri: "s3://past", options: {} };
    this.machine.done({ kind: "mount", ...bucket, readOnly: false });
    const from = this.machine.at("/past").id;
    this.machine.done(pageOf(from, []));
    const restore = { from, below: "a", asOfMs: 1000, isDryRun: false, to: undefined };
    this.machine.done({ kind: "startRestore", ...restore });
    for (const [i, entry] of this.machine.entries.entries()) {
      applyTo(this.#clean, i + 1, entry);
    }
    this.#first = this.machine.index;
  }

  /** Applies a random entry derived from the seed. With `isChecked`, also checks invariants. */
  go(seed: number, isChecked = true): void {
    const random = seededRandom(seed);
    const { machine } = this;
    machine.clusterTimeMs += random.below(3000);
    machine.isChecked = isChecked && machine.index % entriesPerCheck === 0;
    const isOf = this.#sent.length > 0 && random.below(6) === 0;
    const requests = isOf
      ? [this.#sent[random.below(this.#sent.length)]!]
      : Array.from({ length: 1 + random.below(3) }, () => this.#request(random));
    const before = isChecked ? edgesOf(machine) : undefined;
    const applied = machine.apply(...requests);
    if (before !== undefined) checkLinks(before, edgesOf(machine), applied);
    for (const request of requests) this.#remember(request);
    if (!isChecked) return;
    const entry = machine.entries.at(-1)!;
    applyTo(this.#clean, machine.index, withoutRefused(entry, applied));
    assert.equal(this.#clean.hash(), machine.state.hash(), "a refusal or a retry left a trace");
  }

  /** Yields the command kinds that succeeded in `go`. */
  *done(): Iterable<Command["kind"]> {
    for (const [i, { results }] of this.machine.applied.entries()) {
      if (i < this.#first) continue;
      for (const [j, { commands }] of this.machine.entries[i]!.requests.entries()) {
        for (const [k, { kind }] of commands.entries()) if (results[j]![k]!.ok) yield kind;
      }
    }
  }

  #request(random: Random): Request {
    const isClient = random.below(2) === 0;
    const session = isClient ? new Present(this.machine, random, leader).client() : leader;
    const present = new Present(this.machine, random, session);
    const kinds = isClient ? clientKinds : leaderKinds;
    const length = present.once(30) ? 10 : 1 + present.below(3);
    const commands = Array.from({ length }, () => makers[present.one(kinds)](present));
    const sequence = this.#sequences.get(session) ?? 0;
    this.#sequences.set(session, sequence + 1);
    return requestOf(commands, {
      session,
      sequence,
      acknowledgedBelow: Math.max(0, sequence - present.below(20)),
      atomic: present.once(6),
      ...(isClient && present.once(5) ? { caller: present.caller() } : {}),
    });
  }

  #remember(request: Request): void {
    if (request.session === leader) return;
    this.#sent.push(request);
    if (this.#sent.length > rememberedRequests) this.#sent.shift();
  }
}

function edgesOf({ state }: Machine): ReadonlyMap<string, InodeId> {
  return new Map(state.entries("edge/").map(([key, row]) => [key, decode(edge, row, key).child]));
}

/** Checks that the change feed reports the parent and inodes of every changed directory entry. */
function checkLinks(
  before: ReadonlyMap<string, InodeId>,
  after: ReadonlyMap<string, InodeId>,
  { changes }: AppliedEntry,
): void {
  const told = new Set(changes.links.map(String));
  for (const key of new Set([...before.keys(), ...after.keys()])) {
    const [was, is] = [before.get(key), after.get(key)];
    if (was === is) continue;
    for (const child of [was, is]) {
      if (child === undefined) continue;
      assert.ok(told.has(String([firstIdOf(key), child])), `not told: ${JSON.stringify(key)}`);
    }
  }
}

/** Applies an entry to an in-memory state. */
function applyTo(state: MemoryMetastore, index: number, entry: EntryPayload): void {
  const ranges = rangesOf(entry, state);
  void state.load(ranges);
  applyEntry(state, index, entry);
  state.release(ranges);
  state.applied(index, 1);
}

/** A no-op that always succeeds. */
const nothing: Command = { kind: "release", inode: 0 as never };

/** Replaces an entry's rejected commands with plain rejections and drops trailing retries. */
function withoutRefused(
  entry: EntryPayload,
  { results, replayed, blockedBy }: AppliedEntry,
): EntryPayload {
  // A blocked request records recalls by design.
  const requests = entry.requests.map((request, i) =>
    blockedBy?.[i] === undefined ? withoutRefusals(request, results[i]!) : request,
  );
  while (replayed[requests.length - 1] === true) requests.pop();
  return { ...entry, requests };
}

function withoutRefusals(request: Request, results: readonly CommandResult[]): Request {
  const refusedAt = results.findIndex((each) => !each.ok && each.code !== "Cancelled");
  const isUndone = request.atomic && refusedAt >= 0;
  const commands = request.commands.map((command, i): Command => {
    const result = results[i]!;
    if (result.ok) return command;
    // A command may have been locked out by an earlier one of its request, which is left out here.
    const isLockedOut = isUndone && result.code === "Locked" && command.kind !== "lock";
    if (leavesTrace(command, result.code) && !isLockedOut) return command;
    if (isUndone && i !== refusedAt) return nothing;
    return { kind: "refuseCommand", code: result.code, detail: result.detail };
  });
  return { ...request, commands };
}

/** Returns whether this rejection changes the state by design. */
function leavesTrace({ kind }: Command, code: string): boolean {
  // A conflict recalls the lease, and a failed lock conversion releases the old lock.
  if (code === "LeaseConflict" || code === "Locked") return true;
  // An oversized change applies its first part, and a failed attempt is recorded.
  return (
    ((kind === "commit" || kind === "punch") && code === "Busy") ||
    (kind === "commitAttempt" && code === "Corrupt")
  );
}
