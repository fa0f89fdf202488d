/** Runs the leader's input expansion and publishing on a state machine, without workers or a UFS. */
import { systemClock } from "../../../../src/lib/clock.ts";
import { batchesOf } from "../../../../src/lib/collections/batches.ts";
import type { LineageId } from "../../../../src/lib/ids.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { InputExpander } from "../../../../src/master/lineage/inputs/expander.ts";
import { proposePublishing } from "../../../../src/master/lineage/publishing.ts";
import { inodeOf } from "../../../../src/master/state/core/queries.ts";
import { lineageOf } from "../../../../src/master/state/core/lineage-queries.ts";
import { needsHashing } from "../../../../src/master/state/lineage/input-hashes.ts";
import { inputFilesOf } from "../../../../src/master/state/lineage/inputs.ts";
import { entriesOf, stagedOutputOf } from "../../../../src/master/state/lineage/outputs.ts";
import { type CommandResult, unwrap } from "../../../../src/rpc/protocol/command-result.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { maxOutputBatch } from "../../../../src/rpc/protocol/lineage/job-outputs.ts";
import { inputPageFiles, splitGlob } from "../../../../src/rpc/protocol/lineage/inputs.ts";
import type { Caller } from "../../../../src/rpc/protocol/namespace.ts";
import type { LineageInput } from "../../../../src/rpc/protocol/lineage/jobs.ts";
import { shellJob } from "../../../support/shell-job.ts";
import { extentsOver, Machine, nameOf, parentOf } from "../../state/machine-fixture.ts";

const nothing = () => Promise.resolve();

export class World {
  readonly machine = Machine.make();
  readonly worker = this.machine.worker("worker");
  readonly session = this.machine.openSession();
  /** The most rows that one of the leader's commands has used. */
  maxRows = 0;
  /** How often a worker would have read a file to hash it. */
  filesHashed = 0;
  /** Called before each of the leader's commands, so that a test can interfere. */
  beforeCommand: (command: Command) => void = () => undefined;
  /** Called whenever the leader is about to read a directory, or its entry `name`. */
  beforeRead: (name: string | undefined) => Promise<void> = nothing;
  readonly #term = new AbortController();
  readonly expander = new InputExpander({
    reader: this.machine.state,
    propose: async (commands) => {
      const results = commands.map((command) => this.apply(command));
      if (commands[0]!.kind === "persist") this.machine.settle();
      return results;
    },
    observer: {
      load: nothing,
      loadAttributes: nothing,
      loadName: nothing,
      revalidate: (_, { name }) => this.beforeRead(name),
    },
    leases: { recall: nothing },
    run: () => Promise.reject(new Error("this world has no data set")),
    hash: async (inodes) => {
      const { state } = this.machine;
      const unknown = inodes
        .map((id) => inodeOf(state, id)!)
        .filter((each) => needsHashing(state, each));
      this.filesHashed += unknown.length;
      // In this world, files of equal size have equal bytes.
      const files = unknown.map(({ id, version, size }) => ({
        inode: id,
        version,
        hash: `${size}`,
      }));
      for (const page of batchesOf(files, inputPageFiles))
        this.machine.done({ kind: "recordHashes", files: page, lineage: undefined });
    },
    syncIntervalMs: 0,
    clusterTimeMs: () => this.machine.clusterTimeMs + 1,
    leaderTerm: this.#term,
    // Time stands still, so that a long listing never sleeps.
    clock: { ...systemClock, monotonicMs: () => 0 },
    logger: silentLogger,
  });

  close(): void {
    this.#term.abort();
  }

  apply(command: Command): CommandResult {
    this.beforeCommand(command);
    const before = this.machine.state.rowsUsed;
    const result = this.machine.run(command);
    this.maxRows = Math.max(this.maxRows, this.machine.state.rowsUsed - before);
    return result;
  }

  done(command: Command) {
    return unwrap(this.apply(command), command.kind);
  }

  /** Writes files of user 1000 that are only in the cache, and creates their parents. */
  write(...paths: string[]): void {
    for (const path of paths) {
      this.mkdir(parentOf(path));
      const { session, worker } = this;
      this.machine.write(path, 10, { holders: [worker], session, writeType: "MUST_CACHE" });
    }
  }

  mkdir(path: string): void {
    if (this.machine.exists(path)) return;
    this.mkdir(parentOf(path));
    this.machine.mkdir(path, { mode: 0o777 });
  }

  place(path: string) {
    return { parent: this.machine.at(parentOf(path)).id, name: nameOf(path) };
  }

  /** Records a job with one directory output. */
  record(inputs: string[], path: string, options: { replaces?: LineageId; as?: Caller } = {}) {
    const command: Command = {
      kind: "recordLineage",
      inputs: inputs.map((input) => this.#declare(input)),
      outputs: [{ path, kind: "directory", ...this.place(path) }],
      job: shellJob("true", { captureStdout: false }),
      uid: 0,
      gid: 0,
      replaces: options.replaces,
    };
    const result = options.as ? this.machine.runAs(options.as, command) : this.apply(command);
    return unwrap(result, "Cannot record").lineage!;
  }

  #declare(path: string): LineageInput {
    const isGlob = !this.machine.exists(path);
    const { id: inode, version, kind } = this.machine.at(isGlob ? splitGlob(path).base : path);
    if (kind === "file") return { path, inode, version };
    return { path, inode, version, kind: isGlob ? "glob" : "directory" };
  }

  /** Expands a job's inputs, and returns the recorded paths. */
  async expand(id: LineageId): Promise<string[]> {
    const { state } = this.machine;
    await this.expander.expand(id, { run: (producer) => this.run(producer), restore: nothing });
    return Array.from(inputFilesOf(state, lineageOf(state, id)!), ({ path }) => path);
  }

  /** Runs a job. `hashes` has the names and hashes of the files that it writes. */
  async run(lineage: LineageId, hashes: Record<string, string> = { part: "1" }): Promise<void> {
    await this.expand(lineage);
    const { worker } = this;
    const reader = this.machine.state;
    const epoch = this.done({ kind: "startAttempt", lineage, worker }).writeId!;
    const all = Object.keys(hashes).map((path) => ({ path, kind: "file" as const }));
    for (let from = 0; from < all.length; from += maxOutputBatch) {
      const entries = all.slice(from, from + maxOutputBatch);
      this.done({ kind: "stageOutputs", lineage, epoch, output: 0, from, entries });
      const staged = stagedOutputOf(lineageOf(reader, lineage)!, 0)!;
      const files = Array.from(entriesOf(reader, staged, from), ({ inode, path }) => {
        return { inode, size: 1, hash: hashes[path]!, extents: extentsOver(epoch, 0, 1) };
      });
      this.done({ kind: "fillOutputs", lineage, epoch, files });
    }
    const { inode } = lineageOf(reader, lineage)!.outputs[0]!;
    const outputs = [{ inode, size: all.length, hash: "digest", extents: [] }];
    const result = await proposePublishing(
      { reader, sync: nothing, propose: async (command) => this.apply(command) },
      { kind: "commitAttempt", lineage, epoch, worker, outputs, durationMs: 1 },
    );
    unwrap(result, "Cannot publish");
  }

  /** Returns the changes of a job's inputs, such as "added /raw/a". */
  async changes(id: LineageId): Promise<string[]> {
    const { changes } = await this.expander.changes(id, "superuser", this.#term.signal);
    return changes.map(({ change, path }) => `${change} ${path}`);
  }
}
