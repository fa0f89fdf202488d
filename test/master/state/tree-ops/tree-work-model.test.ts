/**
 * Checks concurrent recursive chmods and data policy runs against a reference model, with late or
 * duplicate steps, cancellation and UFS failures.
 */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { InodeId, TreeOpId } from "../../../../src/lib/ids.ts";
import { dataPolicyOf, treeOpOf } from "../../../../src/master/state/core/queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";
import { migrationOf, union } from "../union-fixture.ts";
import { layerOf } from "../../../../src/master/state/mounts/fingerprints.ts";
import { sourceOf } from "../../../../src/master/state/core/file-states.ts";

const which = fc.nat(5);
const policy = fc.constantFrom("p", "q");
const step = fc.oneof(
  fc.record({
    kind: fc.constant("chmod" as const),
    path: fc.constantFrom("/u", "/u/sub", "/u/old"),
    mode: fc.constantFrom(0o700, 0o750, 0o755),
  }),
  fc.record({
    kind: fc.constant("job" as const),
    path: fc.constantFrom("/u", "/u/sub", "/u/old"),
    what: fc.constantFrom("load" as const, "free" as const, "persist" as const),
  }),
  ...[1, 2, 3].map(() =>
    fc.record({
      kind: fc.constant("go" as const),
      which,
      directory: fc.nat(1),
      max: fc.integer({ min: 1, max: 6 }),
      isLate: fc.boolean(),
    }),
  ),
  fc.record({ kind: fc.constant("cancel" as const), which }),
  fc.record({ kind: fc.constantFrom("set" as const, "delete" as const), policy }),
  fc.record({ kind: fc.constant("run" as const), policy, isDryRun: fc.boolean() }),
  fc.record({ kind: fc.constant("run" as const), policy, isDryRun: fc.constant(false) }),
  ...[1, 2].map(() => fc.record({ kind: fc.constant("store" as const), refuses: fc.boolean() })),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

interface Node {
  readonly inode: InodeId;
  readonly below: readonly string[] | undefined;
  mode: number;
  layer: string;
}

interface Work {
  readonly id: TreeOpId;
  /** The mode to set, for a recursive chmod. */
  readonly mode: number | undefined;
  readonly policy: Policy | undefined;
  readonly isDryRun: boolean;
  /** Whether this is a data job. The last file of each step is reported as failed. */
  readonly isJob: boolean;
  isCancelled: boolean;
  /** The last processed name of each unfinished directory. */
  readonly open: Map<string, string | undefined>;
  /** Directories whose subdirectories the job has opened. Their files come next. */
  readonly ofFiles: Set<string>;
  onTheWay: number;
  done: number;
  failed: number;
  matched: number;
}

interface Policy {
  running: Work | undefined;
  runs: number;
}

class Model {
  readonly driver = new Driver(union());
  readonly nodes = new Map<string, Node>();
  readonly works: Work[] = [];
  readonly policies = new Map<string, Policy>();

  constructor() {
    const { machine } = this.driver;
    const below: Record<string, string[]> = {
      "/u": ["new", "old", "older", "sub", "there"],
      "/u/sub": ["deep"],
    };
    const paths = Object.entries(below).flatMap(([at, names]) =>
      names.map((name) => `${at}/${name}`),
    );
    for (const path of ["/u", ...paths]) {
      const { id: inode, mode } = machine.at(path);
      const source = sourceOf(machine.at(path));
      const layer = layerOf(source?.fingerprint ?? "");
      this.nodes.set(path, { inode, mode, layer, below: below[path] });
    }
  }

  apply(of: Step): void {
    const { driver, policies } = this;
    switch (of.kind) {
      case "chmod": {
        const node = this.nodes.get(of.path)!;
        const change = { mode: { absolute: of.mode, clauses: [] }, uid: undefined, gid: undefined };
        const result = driver.run({ kind: "startTreeOp", inode: node.inode, change });
        assert.ok(result.ok);
        node.mode = of.mode;
        const open = node.below === undefined ? [] : [of.path];
        this.#begin(result.treeOp!, open, { mode: of.mode, done: 1 });
        return;
      }
      case "job": {
        const { inode } = this.nodes.get(of.path)!;
        const job = { what: of.what, pattern: undefined, bytesPerSecond: undefined };
        const result = driver.run({ kind: "startDataJob", inode, job });
        assert.ok(result.ok);
        this.#begin(result.treeOp!, [of.path], { isJob: true });
        return;
      }
      case "go":
        this.#go(of);
        return;
      case "cancel": {
        const work = this.works[of.which];
        const treeOp = work?.id ?? (999 as TreeOpId);
        const wanted = work === undefined ? "NotFound" : "done";
        assert.equal(driver.answer({ kind: "cancelTreeOp", treeOp }), wanted);
        if (work !== undefined) cancel(work);
        return;
      }
      case "set": {
        const migration = migrationOf();
        const inode = this.nodes.get("/u")!.inode;
        const wanted = { name: of.policy, inode, migration, everyMs: undefined };
        assert.equal(driver.answer({ kind: "setDataPolicy", ...wanted }), "done");
        if (!policies.has(of.policy)) policies.set(of.policy, { running: undefined, runs: 0 });
        return;
      }
      case "delete": {
        const known = policies.get(of.policy);
        const answer = driver.answer({ kind: "deleteDataPolicy", name: of.policy });
        assert.equal(answer, known === undefined ? "NotFound" : "done");
        if (known?.running !== undefined) cancel(known.running);
        policies.delete(of.policy);
        return;
      }
      case "run": {
        const known = policies.get(of.policy);
        const { isDryRun } = of;
        const result = driver.run({ kind: "runDataPolicy", name: of.policy, isDryRun });
        const code = known === undefined ? "NotFound" : known.running ? "Busy" : "done";
        assert.equal(result.ok ? "done" : result.code, code);
        if (!result.ok) return;
        known!.running = this.#begin(result.treeOp!, ["/u"], { policy: known, isDryRun });
        return;
      }
      case "store":
        this.#store(of.refuses);
    }
  }

  #begin(id: TreeOpId, open: readonly string[], overrides: Partial<Work>): Work {
    const work: Work = {
      id,
      mode: undefined,
      policy: undefined,
      isDryRun: false,
      isJob: false,
      isCancelled: false,
      ofFiles: new Set<string>(),
      open: new Map(open.map((path) => [path, undefined])),
      onTheWay: 0,
      done: 0,
      failed: 0,
      matched: 0,
      ...overrides,
    };
    this.works.push(work);
    return work;
  }

  /** Runs a step in a directory. With `isLate`, a former leader repeats it. */
  #go({ which: place, directory, max, isLate }: Extract<Step, { kind: "go" }>): void {
    const work = this.works[place];
    const entry = work && [...work.open][directory % Math.max(1, work.open.size)];
    if (work === undefined || entry === undefined) return;
    const [path, after] = entry;
    const node = this.nodes.get(path)!;
    if (work.isJob && !work.ofFiles.has(path)) {
      this.#openBelow(work, path, max);
      return;
    }
    // A job on a single file takes one step.
    const left = (node.below ?? []).filter((name) => after === undefined || name > after);
    const names = left.slice(0, max);
    const last = names.length === left.length;
    const isDirectory = (name: string) => this.nodes.get(`${path}/${name}`)!.below !== undefined;
    const files = node.below === undefined ? 1 : names.filter((name) => !isDirectory(name)).length;
    const failed = Math.min(files, 1);
    const command: Command = {
      kind: "stepTreeOp",
      treeOp: work.id,
      directory: node.inode,
      after,
      names: work.isJob ? [] : names,
      upTo: names.at(-1),
      scanned: names.length,
      last,
      error: undefined,
      files: work.isJob
        ? {
            matched: files,
            matchedBytes: 0,
            done: files - failed,
            movedBytes: 0,
            failed,
            failures: [],
          }
        : undefined,
    };
    assert.equal(this.driver.answer(command), "done");
    if (last || work.isCancelled) work.open.delete(path);
    else work.open.set(path, names.at(-1));
    if (!work.isCancelled) {
      if (!work.isJob) for (const name of names) this.#take(work, `${path}/${name}`);
      else {
        work.matched += files;
        work.done += files - failed;
        work.failed += failed;
      }
    }
    end(work);
    if (isLate) assert.equal(this.driver.answer(command), "Stale");
  }

  /** Runs a job's first pass over a directory. A late step must not count for the second pass. */
  #openBelow(work: Work, path: string, max: number): void {
    const { inode, below = [] } = this.nodes.get(path)!;
    const after = work.open.get(path);
    const left = below.filter((name) => after === undefined || name > after);
    const looked = left.slice(0, max);
    const last = looked.length === left.length;
    const upTo = last ? undefined : looked.at(-1);
    const names = looked.filter((name) => this.nodes.get(`${path}/${name}`)!.below !== undefined);
    const command: Command = {
      kind: "stepTreeOp",
      treeOp: work.id,
      directory: inode,
      after,
      names,
      upTo,
      scanned: 0,
      last,
      error: undefined,
    };
    assert.equal(this.driver.answer(command), "done");
    if (work.isCancelled) {
      work.open.delete(path);
      return;
    }
    work.open.set(path, upTo);
    for (const name of names) work.open.set(`${path}/${name}`, undefined);
    if (last) work.ofFiles.add(path);
    assert.equal(this.driver.answer(command), "Stale");
  }

  #take(work: Work, path: string): void {
    const node = this.nodes.get(path)!;
    if (node.below !== undefined && !work.open.has(path)) work.open.set(path, undefined);
    if (work.mode !== undefined) {
      node.mode = work.mode;
      work.done++;
    } else if (node.below === undefined && node.layer === "hot") {
      work.matched++;
      if (!work.isDryRun) work.onTheWay++;
    }
  }

  /** Completes or fails the first queued write-back operation. */
  #store(refuses: boolean): void {
    const op = this.driver.machine.pending().find(({ action }) => action.kind === "migrate");
    if (op?.action.kind !== "migrate") return;
    const { inode, treeOp } = op.action;
    const work = this.works.find(({ id }) => id === treeOp)!;
    const how = refuses
      ? { fingerprint: undefined, error: "no" }
      : { fingerprint: "cold:print", error: undefined };
    assert.equal(this.driver.answer({ kind: "ufsDone", op: op.id, ...how }), "done");
    work.onTheWay--;
    if (refuses) work.failed++;
    else {
      work.done++;
      for (const node of this.nodes.values()) if (node.inode === inode) node.layer = "cold";
    }
    end(work);
  }

  check(): void {
    const { machine } = this.driver;
    for (const [path, { inode, mode, layer }] of this.nodes) {
      const node = machine.inode(inode);
      assert.deepEqual(
        [node.mode, layerOf(sourceOf(node)?.fingerprint ?? "")],
        [mode, layer],
        path,
      );
    }
    for (const work of this.works) {
      const treeOp = treeOpOf(machine.state, work.id)!;
      const { state, openDirectories, pendingFiles, done, failed, matched } = treeOp;
      const wanted = [work.open.size, work.onTheWay, work.done, work.failed, work.matched];
      assert.deepEqual([openDirectories, pendingFiles, done, failed, matched], wanted);
      const left = work.open.size + work.onTheWay;
      assert.equal(state, work.isCancelled ? "cancelled" : left > 0 ? "running" : "done");
    }
    for (const [key] of machine.state.entries("datapolicy/")) {
      const policy = dataPolicyOf(machine.state, idAtEnd(key))!;
      const { running, runs } = this.policies.get(policy.name)!;
      assert.deepEqual(
        [policy.running, policy.runs.length],
        [running?.id, Math.min(20, runs)],
        policy.name,
      );
    }
    assert.equal(machine.state.entries("datapolicy/").length, this.policies.size);
  }
}

function idAtEnd(key: string) {
  return Buffer.from(key.slice(-8), "latin1").readUIntBE(2, 6) as Parameters<
    typeof dataPolicyOf
  >[1];
}

function cancel(work: Work): void {
  if (work.open.size + work.onTheWay > 0) work.isCancelled = true;
}

/** Records a finished run in its policy. */
function end({ open, onTheWay, policy: of }: Work): void {
  if (of?.running === undefined || open.size + onTheWay > 0) return;
  of.running = undefined;
  of.runs++;
}

describe("work on trees", () => {
  it("matches a reference model under concurrency, cancellation, failures and duplicates [slow]", async () => {
    await followsModel(step, () => new Model());
  });
});
