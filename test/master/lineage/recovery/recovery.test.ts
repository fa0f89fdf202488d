import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { grid } from "../../../../bench/job-graphs.ts";
import type { Clock } from "../../../../src/lib/clock.ts";
import { type ErrorCode, WeirError } from "../../../../src/lib/errors.ts";
import type { InodeId, LineageId, SessionId, WorkerId } from "../../../../src/lib/ids.ts";
import { quoteJobOutput } from "../../../../src/lib/job-output.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import type { JobAssignment } from "../../../../src/master/lineage/job-attempts.ts";
import { RecoveryService } from "../../../../src/master/lineage/recovery/recovery.ts";
import { blockFileRange, writeIdOfBlockFile } from "../../../../src/master/state/core/keys.ts";
import * as model from "../../../../src/master/state/core/model.ts";
import * as lineageModel from "../../../../src/master/state/core/records/lineage.ts";
import { inodeOf, statusOf, workersOf } from "../../../../src/master/state/core/queries.ts";
import { isBlockFileLost } from "../../../../src/master/state/core/block-file-queries.ts";
import { hasFormer, lineageOf } from "../../../../src/master/state/core/lineage-queries.ts";
import { decode } from "../../../../src/lib/codec/schema.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { type FileLayout, layoutPageExtents } from "../../../../src/rpc/protocol/types/layouts.ts";
import type { Job } from "../../../../src/rpc/protocol/lineage/jobs.ts";
import type { TaskResult } from "../../../../src/rpc/protocol/worker/task-results.ts";
import { eventually } from "../../../support/eventually.ts";
import { commitCommand, extentsOver, Machine } from "../../state/machine-fixture.ts";
import { formerOf, sourceOf } from "../../../../src/master/state/core/file-states.ts";

/** Simulates a job run. By default each output gets 10 bytes derived from its path. */
type Behaviour = (
  assignment: JobAssignment,
  signal: AbortSignal,
  cancel: AbortSignal,
) => Promise<TaskResult>;

/** A clock that advances only through timers. Each fires after one event loop iteration. */
class SteppingClock implements Clock {
  #now = 0;
  monotonicMs(): number {
    return this.#now;
  }
  wallMs(): number {
    return this.#now;
  }
  after(delayMs: number, callback: () => void): () => void {
    const turn = setImmediate(() => {
      this.#now += delayMs;
      callback();
    });
    return () => {
      clearImmediate(turn);
    };
  }
}

/** A real state machine with fake workers. */
/** Standard error by epoch. */
const printed = new Map<number, string>();

class Cluster {
  readonly machine = Machine.make();
  readonly session: SessionId = this.machine.openSession();
  readonly workers: WorkerId[] = ["a", "b", "c"].map((uuid) => this.machine.worker(uuid));
  readonly ran: JobAssignment[] = [];
  readonly freed = new Set<InodeId>();
  /** Where the first page of a layout ends, if it is not the last one. */
  layoutsEnd: number | undefined;
  /** Number of checks for a missing file. */
  looked = 0;
  /** Extent limit of the latest layout request for an input. */
  max = 0;
  /** Whether an input's previous version fits in a layout page and can be passed to a job. */
  givesFormer = true;
  behaviour: Behaviour = (assignment) => Promise.resolve(done(assignment));
  proposing: (commands: readonly Command[]) => void = () => undefined;
  /** Replicates a file, and returns whether that succeeded. */
  copy: (inode: InodeId) => Promise<boolean> = () => Promise.resolve(true);
  #leaderTerm = new AbortController();
  service = this.lead();

  /** Starts a recovery service, as a new leader would. */
  lead(): RecoveryService {
    printed.clear();
    const leaderTerm = new AbortController();
    this.#leaderTerm = leaderTerm;
    this.service = new RecoveryService({
      hasSameModules: async () => true,
      leaderTerm,
      reader: this.machine.state,
      propose: async (commands) => {
        this.proposing(commands);
        return commands.map((command) => this.machine.run(command));
      },
      runJob: (assignment, cancel) => {
        this.ran.push(assignment);
        return this.behaviour(assignment, leaderTerm.signal, cancel);
      },
      mayResume: async (worker) => this.live().includes(worker),
      hosts: () => {
        const able = { limitsJobs: false, isolatesJobs: false };
        return this.live().map((id) => ({ id, slots: 2, ...able }));
      },
      quoteLog: async ({ attempts }) =>
        quoteJobOutput("error", printed.get(attempts.at(-1)!.epoch) ?? ""),
      replicate: async (inodes) => {
        for await (const inode of inodes) if (!(await this.copy(inode))) return false;
        return true;
      },
      onAwaited: () => undefined,
      expectsWorkerFor: () => false,
      expandInputs: async () => undefined,
      sync: async () => undefined,
      untilMayRun: async () => undefined,
      mayGetSpace: () => false,
      writeReplicasFor: () => 1,
      formerLayoutOf: (inode, input) => {
        const file = inodeOf(this.machine.state, inode);
        if (!this.givesFormer || file === undefined || !hasFormer(file, input)) return undefined;
        const status = { ...statusOf(file), version: input.version };
        return { status, blockSizeBytes: 100, segments: [], ufs: undefined };
      },
      layoutOf: async (inode, max) => {
        this.max = max;
        return { ...(await this.layoutOf(inode)), end: this.layoutsEnd };
      },
      isMissing: async (inode) => this.isMissing(inode),
      clock: new SteppingClock(),
      logger: silentLogger,
      jobAttempts: 3,
      history: { historyRuns: 0, historyAgeMs: 0, historyBytes: 0 },
    });
    return this.service;
  }

  /** Ends the leader term. */
  depose(): void {
    this.#leaderTerm.abort(new WeirError("NotLeader", "Cannot serve this call: another leads"));
  }

  live(): WorkerId[] {
    return workersOf(this.machine.state)
      .filter((worker) => worker.state === "live")
      .map((worker) => worker.id);
  }

  lose(worker: WorkerId): void {
    this.machine.done({ kind: "workerLost", worker });
  }

  async isMissing(inode: InodeId): Promise<boolean> {
    this.looked++;
    if (this.freed.has(inode)) return true;
    if (inodeOf(this.machine.state, inode)?.content.kind === "object") return false;
    return (await this.#blockFiles(inode)).some((each) =>
      isBlockFileLost(this.machine.state, each),
    );
  }

  async layoutOf(inode: InodeId): Promise<FileLayout> {
    const file = inodeOf(this.machine.state, inode)!;
    const blockFiles = await this.#blockFiles(inode);
    return {
      status: statusOf(file),
      blockSizeBytes: 100,
      segments: blockFiles.map((each) => ({
        fileOffset: 0,
        length: each.size,
        block: undefined,
        locations: each.holders,
      })),
      ufs: undefined,
    };
  }

  async #blockFiles(inode: InodeId) {
    const found = await this.machine.state.iterate(blockFileRange(inode), 100);
    return found.map(([key, value]) => decode(model.blockFile, value, key));
  }

  /** Creates a persisted file. */
  input(path: string): InodeId {
    const { inode } = this.machine.write(path, 50, {
      holders: [this.workers[0]!],
      session: this.session,
      writeType: "CACHE_THROUGH",
    });
    this.machine.settle();
    return inode;
  }

  record(
    inputs: readonly string[],
    outputs: readonly string[],
    options: Partial<Job> = {},
  ): LineageId {
    return this.machine.done({
      kind: "recordLineage",
      inputs: inputs.map((path) => {
        const { id: inode, version } = this.machine.at(path);
        return { path, inode, version };
      }),
      outputs: outputs.map((path) => ({
        path,
        parent: this.machine.at("/").id,
        name: path.slice(1),
      })),
      job: { ...job, ...options },
      uid: 0,
      gid: 0,
    }).lineage!;
  }

  lineage(id: LineageId): lineageModel.Lineage {
    return lineageOf(this.machine.state, id)!;
  }

  recover(path: string, signal = new AbortController().signal): Promise<{ jobs: number }> {
    return this.service.recover(this.machine.at(path).id, signal);
  }

  /** Marks all holders of a file as lost. */
  async loseHolders(path: string): Promise<void> {
    for (const { holders } of await this.#blockFiles(this.machine.at(path).id)) {
      for (const holder of holders) if (this.live().includes(holder)) this.lose(holder);
    }
  }

  /** Lineages in the order in which they ran. */
  order(): LineageId[] {
    return this.ran.map((assignment) => assignment.lineage);
  }
}

const job: Job = {
  argv: ["sort", "-o", "{out}", "{in}"],
  environment: {},
  timeoutMs: 1000,
  captureStdout: false,
};

function done(assignment: JobAssignment, of: { hash?: string } = {}): TaskResult {
  const { lineage, epoch, outputs } = assignment;
  return {
    kind: "jobDone",
    taskId: 1,
    lineage,
    epoch,
    exitCode: 0,
    durationMs: 5,
    outputs: outputs.map(({ inode, path }) => ({
      inode,
      size: 10,
      hash: of.hash ?? `hash of ${path}`,
      extents: extentsOver(epoch, 0, 10),
    })),
  };
}

function exited(assignment: JobAssignment, exitCode: number, stderr: string): TaskResult {
  const { lineage, epoch } = assignment;
  printed.set(epoch, stderr);
  return {
    kind: "jobDone",
    taskId: 1,
    lineage,
    epoch,
    exitCode,
    durationMs: 5,
    outputs: undefined,
  };
}

const rejected = (code: ErrorCode, message: RegExp) => (thrown: unknown) => {
  assert(thrown instanceof WeirError);
  assert.equal(thrown.code, code, thrown.message);
  assert.match(thrown.message, message);
  return true;
};

describe("the recovery of lost files", () => {
  let cluster: Cluster;
  const never = new AbortController().signal;
  beforeEach(() => {
    cluster = new Cluster();
  });
  afterEach(() => cluster.depose());

  /** Records and runs the chain /in → 1 → /a → 2 → /b → 3 → /c. */
  const chain = async () => {
    cluster.input("/in");
    const ids = [
      cluster.record(["/in"], ["/a"]),
      cluster.record(["/a"], ["/b"]),
      cluster.record(["/b"], ["/c"]),
    ];
    await cluster.service.run(ids[2]!, never);
    assert.deepEqual(cluster.order(), ids);
    cluster.ran.length = 0;
    return ids;
  };

  const overwrite = (path: string) => {
    const { id: inode, version: baseVersion } = cluster.machine.at(path);
    const { session } = cluster;
    const writeId = cluster.machine.done({ kind: "lease", inode }, session).writeId!;
    const extents = extentsOver(writeId, 0, 50);
    const holders = [cluster.live()[0]!];
    const content = { inode, writeId, baseVersion, size: 50, extents, holders, release: true };
    cluster.machine.done(commitCommand(content), session);
  };

  it("asks every rerun for the image of the first run", async () => {
    cluster.behaviour = async (assignment) => {
      const runtime = { image: `base:${cluster.ran.length}`, packages: undefined };
      return { ...done(assignment), runtime } as TaskResult;
    };
    await cluster.service.run(cluster.record([], ["/a"]), never);
    for (let i = 0; i < 2; i++) {
      await cluster.loseHolders("/a");
      await cluster.recover("/a");
    }
    assert.deepEqual(
      cluster.ran.map(({ formerImage }) => formerImage),
      [undefined, "base:1", "base:1"],
    );
  });

  it("runs dependencies first and publishes the outputs", async () => {
    const ids = await chain();
    for (const id of ids) assert.equal(cluster.lineage(id).state, "done");
    assert.equal(cluster.machine.at("/c").size, 10);
    assert.equal(await cluster.isMissing(cluster.machine.at("/c").id), false);
    assert.deepEqual(await cluster.service.run(ids[2]!, never), { jobs: 0 });
  });

  it("waits for the copies of upstream jobs, without delaying the jobs that follow", async () => {
    let failures = 0;
    cluster.copy = async (inode) =>
      inode !== cluster.machine.at("/a").id || (cluster.ran.length === 3 && ++failures === 20);
    await chain();
    assert.equal(failures, 20);
  });

  it("runs a job again if its output is lost before the copy", async () => {
    const id = cluster.record([], ["/a"]);
    cluster.copy = async () => {
      if (cluster.ran.length > 1) return true;
      await cluster.loseHolders("/a");
      return false;
    };
    await cluster.service.run(id, never);
    assert.deepEqual(cluster.order(), [id, id]);
  });

  it("runs an upstream job again if its output is lost after it was read", async () => {
    const first = cluster.record([], ["/a"]);
    const second = cluster.record(["/a"], ["/b"]);
    cluster.copy = async (inode) => {
      if (inode !== cluster.machine.at("/a").id || cluster.ran.length > 2) return true;
      if (cluster.lineage(second).committed) await cluster.loseHolders("/a");
      return false;
    };
    await cluster.service.run(second, never);
    assert.deepEqual(cluster.order().slice(0, 3), [first, second, first]);
  });

  it("redirects a caller that waits for a copy to the next leader", async () => {
    cluster.copy = async () => {
      cluster.depose();
      return false;
    };
    const run = cluster.service.run(cluster.record([], ["/a"]), never);
    await assert.rejects(run, rejected("NotLeader", /another leads/));
  });

  it("does nothing for an intact file", async () => {
    await chain();
    assert.deepEqual(await cluster.recover("/c"), { jobs: 0 });
    assert.deepEqual(await cluster.recover("/in"), { jobs: 0 });
    assert.deepEqual(cluster.ran, []);
  });

  it("rebuilds a lost file by the smallest set of jobs, parents first, at the version it had", async () => {
    const ids = await chain();
    const { version } = cluster.machine.at("/c");
    await cluster.loseHolders("/c");
    assert.equal(await cluster.isMissing(cluster.machine.at("/c").id), true);
    assert.deepEqual(await cluster.recover("/c"), { jobs: 3 });
    assert.deepEqual(cluster.order(), ids);
    assert.equal(await cluster.isMissing(cluster.machine.at("/c").id), false);
    assert.equal(cluster.machine.at("/c").version, version);
  });

  it("rebuilds what its only holder no longer has, although that worker is live", async () => {
    const ids = await chain();
    const { id: inode } = cluster.machine.at("/c");
    const [[key, value]] = (await cluster.machine.state.iterate(blockFileRange(inode), 1)) as [
      [string, Uint8Array],
    ];
    const [worker] = decode(model.blockFile, value, key).holders;
    const blockFiles = [{ inode, writeId: writeIdOfBlockFile(key) }];
    cluster.machine.done({ kind: "holderGone", worker: worker!, blockFiles });
    assert.deepEqual(cluster.live(), cluster.workers);
    assert.deepEqual(await cluster.recover("/c"), { jobs: 1 });
    assert.deepEqual(cluster.order(), [ids[2]]);
    const { attempts } = cluster.lineage(ids[2]!);
    assert.deepEqual([attempts.length, await cluster.isMissing(inode)], [2, false]);
  });

  it("never replaces lost data with different data", async () => {
    const id = cluster.record([], ["/drawn"], { deterministic: false });
    await cluster.service.run(id, never);
    await cluster.loseHolders("/drawn");
    const why = /is not deterministic; remove the file and record the job again/;
    await assert.rejects(cluster.recover("/drawn"), rejected("Lost", why));
    assert.equal(cluster.ran.length, 1);
  });

  it("honors a job's attempt limit", async () => {
    cluster.behaviour = async (assignment) => exited(assignment, 1, "no");
    const id = cluster.record([], ["/x"], { attempts: 5 });
    await assert.rejects(cluster.recover("/x"), rejected("JobFailed", /failed 5 times/));
    assert.equal(cluster.lineage(id).failures, 5);
  });

  it("L6: also rebuilds inputs that were freed or never computed", async () => {
    const ids = await chain();
    cluster.freed.add(cluster.machine.at("/b").id);
    cluster.freed.add(cluster.machine.at("/c").id);
    const made = cluster.behaviour;
    cluster.behaviour = async (assignment, ...signals) => {
      for (const output of assignment.outputs) cluster.freed.delete(output.inode);
      return made(assignment, ...signals);
    };
    assert.deepEqual(await cluster.recover("/c"), { jobs: 2 });
    assert.deepEqual(cluster.order(), ids.slice(1));
  });

  it("plans once for any number of readers", async () => {
    const ids = await chain();
    for (const path of ["/a", "/b", "/c"]) cluster.freed.add(cluster.machine.at(path).id);
    cluster.behaviour = async (assignment) => {
      for (const output of assignment.outputs) cluster.freed.delete(output.inode);
      return done(assignment);
    };
    cluster.looked = 0;
    const paths = Array.from({ length: 30 }, () => ["/c", "/b", "/a"]).flat();
    const jobs = await Promise.all(paths.map((path) => cluster.recover(path)));
    assert.deepEqual(cluster.order(), ids);
    assert.deepEqual(jobs.slice(0, 3), [{ jobs: 3 }, { jobs: 2 }, { jobs: 1 }]);
    // Each reader checks its file twice. The graph walk and the three jobs add a few checks.
    assert(cluster.looked <= 2 * paths.length + 20, `${cluster.looked} files were looked at`);
  });

  it("runs independent jobs concurrently", async () => {
    cluster.input("/in");
    cluster.record(["/in"], ["/left"]);
    cluster.record(["/in"], ["/right"]);
    const last = cluster.record(["/left", "/right"], ["/both"]);
    const waiting: (() => void)[] = [];
    cluster.behaviour = async (assignment) => {
      if (assignment.lineage !== last) await new Promise<void>((resolve) => waiting.push(resolve));
      return done(assignment);
    };
    const running = cluster.service.run(last, never);
    await eventually("both parents run", () => waiting.length === 2);
    assert.equal(cluster.ran.length, 2);
    for (const release of waiting) release();
    assert.deepEqual(await running, { jobs: 3 });
  });

  it("L3: gives every job to a worker, preferring one that holds the inputs", async () => {
    await chain();
    await cluster.loseHolders("/c");
    await cluster.recover("/c");
    for (const assignment of cluster.ran) assert(cluster.live().includes(assignment.worker));
    const { segments } = await cluster.layoutOf(cluster.machine.at("/c").id);
    const [holder] = segments.at(-1)!.locations;
    cluster.ran.length = 0;
    await cluster.service.run(cluster.record(["/c"], ["/made"]), never);
    assert.equal(cluster.ran[0]?.worker, holder);
  });

  it("gives a worker no more than a page of the layouts of all inputs", async () => {
    for (const name of ["a", "b", "c"]) cluster.input(`/${name}`);
    cluster.record(["/a"], ["/x"]);
    cluster.record(["/a", "/b", "/c"], ["/y"]);
    await cluster.recover("/x");
    assert.equal(cluster.max, layoutPageExtents);
    cluster.layoutsEnd = 10;
    const waiting = cluster.recover("/y");
    await eventually("its inputs were looked at", () => cluster.max < layoutPageExtents);
    assert.equal(cluster.max, Math.floor(layoutPageExtents / 3));
    assert.deepEqual(await waiting, { jobs: 1 });
  });

  it("L3: has no way to run a job on a master: nothing below src/master imports a runner", () => {
    const root = join(import.meta.dirname, "../../../../src/master");
    const files = readdirSync(root, { recursive: true, encoding: "utf8" });
    const sources = files.filter((file) => file.endsWith(".ts"));
    assert(sources.length > 10);
    for (const file of sources) {
      const text = readFileSync(join(root, file), "utf8");
      assert.doesNotMatch(text, /from "[^"]*(lineage\/[a-z-]*runner|child_process)/, file);
    }
  });

  it("L4: runs a job once for concurrent requests", async () => {
    cluster.input("/in");
    cluster.record(["/in"], ["/a"]);
    let release = () => undefined as unknown;
    cluster.behaviour = async (assignment) => {
      await new Promise<void>((resolve) => (release = resolve));
      return done(assignment);
    };
    const asked = [cluster.recover("/a")];
    await eventually("the job runs", () => cluster.ran.length === 1);
    for (let i = 0; i < 20; i++) asked.push(cluster.recover("/a"));
    await new Promise((resolve) => setImmediate(resolve));
    release();
    await Promise.all(asked);
    assert.equal(cluster.ran.length, 1);
  });

  it("L4: abandons a repeatedly failing job and retries on request", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    // A program that is killed is retried, because its machine may be at fault.
    cluster.behaviour = async (assignment) => exited(assignment, 137, "no such column\n");
    const failure = rejected(
      "JobFailed",
      /"\/a".*failed 3 times.*status 137\. Hint: .*; its standard error ended with: no such column$/,
    );
    await assert.rejects(cluster.recover("/a"), failure);
    assert.equal(cluster.ran.length, 3);
    assert.equal(cluster.lineage(id).state, "failed");
    await assert.rejects(cluster.recover("/a"), failure);
    assert.equal(cluster.ran.length, 3, "nobody runs it before it is asked for");
    cluster.behaviour = async (assignment) => done(assignment);
    assert.deepEqual(await cluster.service.run(id, never), { jobs: 1 });
    assert.equal(cluster.lineage(id).failures, 0);
  });

  it("retries failed upstream jobs only at the request of a user who may see them", async () => {
    await chain();
    await cluster.loseHolders("/c");
    cluster.behaviour = async (assignment) => exited(assignment, 1, "broken");
    const files = [cluster.machine.at("/c").id];
    await assert.rejects(cluster.service.recoverAll(files, never, "admin"), /broken/);
    cluster.behaviour = async (assignment) => done(assignment);
    const stranger = { uid: 7, gid: 7, groups: [] };
    await assert.rejects(cluster.service.recoverAll(files, never, stranger), /broken/);
    assert.deepEqual(await cluster.service.recoverAll(files, never, "admin"), { jobs: 3 });
  });

  it("L1: publishes nothing after a nonzero exit, and does not retry", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    cluster.behaviour = async (assignment) => ({
      ...(done(assignment) as Extract<TaskResult, { kind: "jobDone" }>),
      exitCode: 1,
    });
    await assert.rejects(cluster.recover("/a"), rejected("JobFailed", /status 1/));
    assert.equal(cluster.lineage(id).committed, false);
    assert.equal(cluster.machine.at("/a").size, 0);
    assert.deepEqual(
      cluster.lineage(id).attempts.map((attempt) => attempt.exitCode),
      [1],
    );
  });

  it("retries a program that fails after it has succeeded before", async () => {
    await chain();
    await cluster.loseHolders("/c");
    cluster.behaviour = async (assignment) => exited(assignment, 1, "broken");
    await assert.rejects(cluster.recover("/c"), rejected("JobFailed", /failed 3 times/));
  });

  it("L5: skips a failed job's children and reports the cause", async () => {
    cluster.input("/in");
    const first = cluster.record(["/in"], ["/a"]);
    cluster.record(["/a"], ["/b"]);
    cluster.record(["/b"], ["/c"]);
    cluster.behaviour = async (assignment) => exited(assignment, 2, "broken");
    await assert.rejects(
      cluster.recover("/c"),
      rejected("JobFailed", /status 2\. Hint: .*; its standard error ended with: broken/),
    );
    assert.deepEqual(new Set(cluster.order()), new Set([first]));
  });

  it("reruns a job elsewhere after worker loss, counting no failure", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    cluster.behaviour = async (assignment) => {
      if (cluster.ran.length > 5) return done(assignment);
      throw new WeirError("Unavailable", "Cannot reach the worker");
    };
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    assert.equal(cluster.ran.length, 6);
    assert.equal(cluster.lineage(id).failures, 0);
    assert.notEqual(cluster.ran[0]?.worker, undefined);
  });

  it("retries interrupted attempts while a caller waits", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    cluster.behaviour = async (assignment) => {
      if (cluster.ran.length > 12) return done(assignment);
      throw new WeirError("Unavailable", "Cannot reach the worker");
    };
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    assert.equal(cluster.lineage(id).failures, 0);
  });

  const fullDisk: Behaviour = async () => {
    return {
      kind: "failed",
      taskId: 1,
      code: "NoSpace",
      message: "Cannot stage: the disk is full",
    };
  };

  it("reports why workers cannot run a job, counting no failure", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    cluster.record(["/a"], ["/b"]);
    cluster.behaviour = fullDisk;
    await assert.rejects(cluster.recover("/b"), rejected("NoSpace", /"\/b".* the disk is full/));
    assert.equal(cluster.ran.length, 3);
    const { state, failures } = cluster.lineage(id);
    assert.deepEqual([state, failures], ["recorded", 0]);
  });

  it("reports the interruption to a reader at its deadline", async () => {
    cluster.input("/in");
    cluster.record(["/in"], ["/a"]);
    cluster.behaviour = fullDisk;
    const { id: inode } = cluster.machine.at("/a");
    const said = new Set<string | undefined>();
    // Each call waits for one event loop iteration.
    for (let i = 0; i < 20; i++) {
      said.add(
        await cluster.service.untilReadable(inode, {
          attemptTimeoutMs: 1000,
          signal: never,
          viewer: "admin",
        }),
      );
    }
    assert.match([...said].join(), /yet to finish, after one was interrupted: .* the disk is full/);
  });

  it("does not rerun a job over a client's write", async () => {
    cluster.input("/in");
    cluster.record(["/in"], ["/a"]);
    cluster.machine.done({ kind: "lease", inode: cluster.machine.at("/a").id }, cluster.session);
    let commits = 0;
    cluster.proposing = ([command]) => {
      if (command?.kind === "commitAttempt" && ++commits === 3) overwrite("/a");
    };
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    assert.deepEqual([cluster.ran.length, commits, cluster.machine.at("/a").size], [1, 3, 50]);
  });

  it("reports that no worker is available", async () => {
    cluster.input("/in");
    cluster.record(["/in"], ["/a"]);
    for (const worker of cluster.workers) cluster.lose(worker);
    await assert.rejects(cluster.recover("/a"), rejected("Unavailable", /no live worker/));
  });

  it("rejects outputs that differ from the first run", async () => {
    const [first] = await chain();
    await cluster.loseHolders("/a");
    cluster.behaviour = async (assignment) => done(assignment, { hash: "another" });
    await assert.rejects(
      cluster.recover("/a"),
      rejected("JobFailed", /different content than the original run/),
    );
    assert.equal(cluster.lineage(first!).state, "failed");
  });

  it("makes readers wait for workers and reports why", async () => {
    cluster.input("/in");
    cluster.record(["/in"], ["/a"]);
    for (const worker of cluster.workers) cluster.lose(worker);
    const { id: inode } = cluster.machine.at("/a");
    const read = () =>
      cluster.service.untilReadable(inode, {
        attemptTimeoutMs: 10_000,
        signal: never,
        viewer: "admin",
      });
    // Outlast the job's own timeout for finding a worker.
    for (let i = 0; i < 100; i++) assert.equal(await read(), "no live worker takes jobs");
    let release = () => undefined as unknown;
    cluster.behaviour = async (assignment) => {
      await new Promise<void>((resolve) => (release = resolve));
      return done(assignment);
    };
    cluster.machine.worker("d");
    await eventually("the job runs", async () => {
      await read();
      return cluster.ran.length === 1;
    });
    assert.equal(await read(), "1 job has yet to finish");
    release();
    await eventually("the file is whole", async () => (await read()) === undefined);
    assert.equal(cluster.ran.length, 1);
  });

  /** Deposes the leader while a job runs. `end` finishes the job under the current leader. */
  const deposedWhileRunning = async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    cluster.behaviour = (_, signal) =>
      new Promise((_resolve, reject) => {
        signal.addEventListener("abort", () => {
          reject(signal.reason as Error);
        });
      });
    const waiting = cluster.recover("/a");
    await eventually("the job runs", () => cluster.ran.length === 1);
    const told = assert.rejects(waiting, rejected("NotLeader", /another leads/));
    cluster.depose();
    await told;
    cluster.lead();
    return { id, epoch: cluster.lineage(id).running!.epoch };
  };

  it("L9: adopts the previous leader's running attempt", async () => {
    const { id, epoch } = await deposedWhileRunning();
    cluster.behaviour = async (assignment) => done(assignment);
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    const [, resumed, ...others] = cluster.ran;
    assert.deepEqual([resumed!.resume, resumed!.epoch, others], [true, epoch, []]);
    assert.deepEqual(
      cluster.lineage(id).attempts.map((attempt) => [attempt.epoch, attempt.error]),
      [[epoch, undefined]],
    );
  });

  it("runs each of 1,000 jobs once despite worker and leader losses [slow]", async function () {
    this.timeout(120_000);
    cluster.machine.isChecked = false;
    cluster.input("/seed");
    const ids = grid({ rows: 37, columns: 27 }).map(({ inputs, output }) =>
      cluster.record(
        inputs.map((name) => `/${name}`),
        [`/${output}`],
      ),
    );
    await cluster.recover("/sum");
    for (const worker of cluster.workers) cluster.lose(worker);
    for (const uuid of ["d", "e"]) cluster.machine.worker(uuid);
    cluster.ran.length = 0;
    cluster.behaviour = async (assignment, leaderTerm) => {
      if (cluster.ran.length % 100 === 0) cluster.depose();
      await new Promise(setImmediate);
      leaderTerm.throwIfAborted();
      return done(assignment);
    };
    const isWhole = () =>
      cluster.recover("/sum").then(
        () => true,
        (error: unknown) => !rejected("NotLeader", /./)(error),
      );
    let leaders = 1;
    for (; !(await isWhole()); leaders++) void cluster.lead().takeOver();
    assert.ok(leaders > 10);
    const begun = cluster.ran.filter(({ resume }) => !resume).map(({ lineage }) => lineage);
    assert.deepEqual(
      begun.sort((a, b) => a - b),
      ids,
    );
  });

  it("adopts an attempt even if no caller waits", async () => {
    const { id } = await deposedWhileRunning();
    cluster.behaviour = async (assignment) => done(assignment);
    await cluster.service.takeOver();
    await eventually("it is committed", () => cluster.lineage(id).committed);
    assert.equal(cluster.ran.length, 2);
  });

  it("L9: restarts an attempt that the worker lost, counting no failure", async () => {
    const { id, epoch } = await deposedWhileRunning();
    cluster.behaviour = async (assignment) =>
      assignment.resume
        ? { kind: "failed", taskId: 1, code: "NotFound", message: "It does not run here" }
        : done(assignment);
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    assert.equal(cluster.lineage(id).failures, 0);
    const epochs = cluster.lineage(id).attempts.map((attempt) => attempt.epoch);
    assert.deepEqual(epochs, [epoch, cluster.ran[2]!.epoch]);
  });

  it("L11: ignores a late first attempt", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    let late: JobAssignment | undefined;
    cluster.behaviour = async (assignment) => {
      if (late !== undefined) return done(assignment);
      late = assignment;
      throw new WeirError("Unavailable", "Cannot reach the worker");
    };
    await cluster.recover("/a");
    const before = cluster.machine.at("/a");
    const result = done(late!, { hash: "late" }) as Extract<TaskResult, { kind: "jobDone" }>;
    cluster.machine.refused("Stale", {
      kind: "commitAttempt",
      lineage: id,
      epoch: late!.epoch,
      worker: late!.worker,
      outputs: result.outputs!,
      durationMs: 1,
    });
    assert.deepEqual(cluster.machine.at("/a"), before);
  });

  it("plans again when an input is lost while its reader waits for a worker", async () => {
    const ids = await chain();
    await cluster.loseHolders("/c");
    let lost = false;
    cluster.behaviour = async (assignment) => {
      if (assignment.lineage === ids[1] && !lost) {
        lost = true;
        await cluster.loseHolders("/a");
        throw new WeirError("Unavailable", "Cannot reach the worker");
      }
      return done(assignment);
    };
    await cluster.recover("/c");
    assert.deepEqual(cluster.order(), [ids[0], ids[1], ids[0], ids[1], ids[2]]);
    assert.equal(await cluster.isMissing(cluster.machine.at("/c").id), false);
  });

  it("says why a file cannot be rebuilt", async () => {
    await chain();
    cluster.machine.write("/plain", 50, {
      holders: [cluster.workers[1]!],
      session: cluster.session,
      writeType: "MUST_CACHE",
    });
    cluster.lose(cluster.workers[1]!);
    await assert.rejects(
      cluster.recover("/plain"),
      rejected("Lost", /"\/plain": every worker that held it is lost.*no recorded job produces it/),
    );
    for (const path of ["/a", "/b", "/c"]) cluster.freed.add(cluster.machine.at(path).id);
    overwrite("/in");
    cluster.machine.settle();
    await assert.rejects(
      cluster.recover("/c"),
      rejected("Lost", /"\/c": its job needs "\/in", and it is at version 3.* version 2/),
    );
    assert.deepEqual(cluster.ran, []);
  });

  it("reads the recorded input version until the new one is persisted", async () => {
    cluster.input("/in");
    const { version } = cluster.machine.at("/in");
    const lineage = cluster.record(["/in"], ["/a"]);
    await cluster.service.run(lineage, never);
    overwrite("/in");
    await cluster.loseHolders("/a");
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    assert.equal(cluster.ran.at(-1)!.inputs[0]!.layout!.status.version, version);
    cluster.machine.settle();
    await cluster.loseHolders("/a");
    await assert.rejects(cluster.recover("/a"), rejected("Lost", /"\/in", and it is at version/));
  });

  it("reads the recorded input version despite a punched hole", async () => {
    const inode = cluster.input("/in");
    const { version } = cluster.machine.at("/in");
    await cluster.service.run(cluster.record(["/in"], ["/a"]), never);
    cluster.machine.done({ kind: "punch", inode, from: 10, to: 20 }, cluster.session);
    await cluster.loseHolders("/a");
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    assert.equal(cluster.ran.at(-1)!.inputs[0]!.layout!.status.version, version);
  });

  it("reads the recorded input version if another job produced it", async () => {
    cluster.record([], ["/a"]);
    await cluster.service.run(cluster.record(["/a"], ["/b"]), never);
    cluster.machine.done({ kind: "persist", inode: cluster.machine.at("/a").id });
    cluster.machine.settle();
    const { fingerprint } = sourceOf(cluster.machine.at("/a"))!;
    overwrite("/a");
    await cluster.loseHolders("/b");
    assert.deepEqual(await cluster.recover("/b"), { jobs: 1 });
    assert.equal(formerOf(cluster.machine.at("/a"))?.fingerprint, fingerprint);
  });

  it("does not abandon a proven job for lack of suitable workers", async () => {
    await cluster.service.run(cluster.record([], ["/a"]), never);
    await cluster.loseHolders("/a");
    cluster.behaviour = async (...asked) => ({
      ...(await fullDisk(...asked)),
      code: "NotSupported",
    });
    await assert.rejects(cluster.recover("/a"));
    cluster.behaviour = async (assignment) => done(assignment);
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
  });

  it("retries a failed job whose outputs only other jobs read", async () => {
    const [first] = await chain();
    const parent = cluster.machine.at("/").id;
    cluster.machine.done({ kind: "unlink", parent, name: "a", held: false });
    await cluster.loseHolders("/c");
    cluster.behaviour = async (assignment) => exited(assignment, 1, "broken");
    await assert.rejects(cluster.recover("/c"), rejected("JobFailed", /broken/));
    cluster.behaviour = async (assignment) => done(assignment);
    assert.deepEqual(await cluster.service.run(first!, never), { jobs: 0 });
    assert.deepEqual(await cluster.recover("/c"), { jobs: 3 });
  });

  it("reports a recorded input version that is too large to pass", async () => {
    cluster.input("/in");
    await cluster.service.run(cluster.record(["/in"], ["/a"]), never);
    overwrite("/in");
    cluster.givesFormer = false;
    await cluster.loseHolders("/a");
    await assert.rejects(cluster.recover("/a"), rejected("Lost", /"\/in", and it is at version/));
  });

  it("recomputes an output whose input outlived its lineage", async () => {
    const [first, second] = await chain();
    cluster.machine.done({ kind: "persist", inode: cluster.machine.at("/a").id });
    cluster.machine.settle();
    cluster.machine.done({ kind: "deleteLineage", lineage: first! });
    cluster.freed.add(cluster.machine.at("/b").id);
    cluster.behaviour = async (assignment) => {
      cluster.freed.clear();
      return done(assignment);
    };
    assert.deepEqual(await cluster.recover("/b"), { jobs: 1 });
    assert.deepEqual(cluster.order(), [second]);
    overwrite("/a");
    cluster.machine.done({ kind: "persist", inode: cluster.machine.at("/a").id });
    cluster.machine.settle();
    cluster.freed.add(cluster.machine.at("/b").id);
    await assert.rejects(cluster.recover("/b"), rejected("Lost", /"\/a", and it is at version/));
  });

  it("recomputes a deleted file only for dependent jobs", async () => {
    const ids = await chain();
    const { id: deleted } = cluster.machine.at("/b");
    const unlink = { kind: "unlink", parent: cluster.machine.at("/").id, held: false } as const;
    cluster.machine.done({ ...unlink, name: "b" });
    const reap = () => {
      const keys = cluster.machine.state.entries("garbage/").map(([key]) => key);
      cluster.machine.done({ kind: "reapGarbage", keys });
    };
    reap();
    assert.equal((await cluster.layoutOf(deleted)).segments.length, 0, "its bytes are gone");
    await assert.rejects(cluster.service.run(ids[1]!, never), rejected("NotFound", /deleted/));
    await cluster.loseHolders("/c");
    const needed: boolean[] = [];
    cluster.behaviour = async (assignment) => {
      needed.push(cluster.service.isInput(deleted));
      return done(assignment);
    };
    await cluster.recover("/c");
    assert.deepEqual(cluster.order().slice(-2), ids.slice(1));
    assert.deepEqual([...needed.slice(-2), cluster.service.isInput(deleted)], [true, true, false]);
    reap();
    assert.equal((await cluster.layoutOf(deleted)).segments.length, 0, "and gone again");
    cluster.machine.done({ kind: "persist", inode: cluster.machine.at("/c").id });
    cluster.machine.settle();
    cluster.machine.done({ kind: "deleteLineage", lineage: ids[2]! });
    reap();
    assert.equal(inodeOf(cluster.machine.state, deleted), undefined);
  });

  it("runs no job on an input overwritten while another was rebuilt", async () => {
    cluster.input("/in");
    cluster.input("/other");
    const first = cluster.record(["/in"], ["/a"]);
    const second = cluster.record(["/a", "/other"], ["/b"]);
    cluster.behaviour = async (assignment) => {
      overwrite("/other");
      cluster.machine.settle();
      return done(assignment);
    };
    await assert.rejects(
      cluster.recover("/b"),
      rejected("Lost", /"\/b": its job needs "\/other", and it is at version 3/),
    );
    assert.deepEqual(cluster.order(), [first]);
    assert.equal(cluster.lineage(second).committed, false);
  });

  it("L10: runs a lineage of which one output was deleted", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a", "/b"]);
    const unlink = (name: string) =>
      cluster.machine.done({
        kind: "unlink",
        parent: cluster.machine.at("/").id,
        name,
        held: false,
      });
    unlink("a");
    assert.deepEqual(await cluster.service.run(id, never), { jobs: 1 });
    assert.equal(cluster.machine.at("/b").size, 10);
    await assert.rejects(
      cluster.service.run(999 as LineageId, never),
      rejected("NotFound", /no such lineage/),
    );
  });

  it("times out a reader without stopping the job", async () => {
    cluster.input("/in");
    cluster.record(["/in"], ["/a"]);
    let release = () => undefined as unknown;
    cluster.behaviour = async (assignment) => {
      await new Promise<void>((resolve) => (release = resolve));
      return done(assignment);
    };
    const controller = new AbortController();
    const impatient = cluster.recover("/a", controller.signal);
    await eventually("the job runs", () => cluster.ran.length === 1);
    controller.abort(new WeirError("DeadlineExceeded", "Cannot wait any longer"));
    await assert.rejects(impatient, rejected("DeadlineExceeded", /./));
    const patient = cluster.recover("/a");
    release();
    assert.deepEqual(await patient, { jobs: 1 });
    assert.equal(cluster.ran.length, 1);
  });

  it("waits for a busy leader and stops when it is deposed", async () => {
    cluster.input("/in");
    const id = cluster.record(["/in"], ["/a"]);
    let busy = 3;
    cluster.proposing = () => {
      if (busy-- > 0) throw new WeirError("Busy", "Cannot take more");
    };
    assert.deepEqual(await cluster.recover("/a"), { jobs: 1 });
    cluster.proposing = () => {
      throw new WeirError("NotLeader", "Cannot propose: another leads");
    };
    cluster.freed.add(cluster.machine.at("/a").id);
    await assert.rejects(cluster.recover("/a"), rejected("NotLeader", /./));
    assert.equal(cluster.lineage(id).state, "done");
  });
});
