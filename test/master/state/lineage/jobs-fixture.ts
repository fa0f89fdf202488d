/** Plays the leader and a worker for jobs whose outputs are in the root directory. */
import { batchesOf } from "../../../../src/lib/collections/batches.ts";
import { type LineageId, rootInodeId, type WorkerId } from "../../../../src/lib/ids.ts";
import { OutputCleanup } from "../../../../src/master/gc/job-outputs.ts";
import { proposePublishing } from "../../../../src/master/lineage/publishing.ts";
import { edgeRange, nameOfEdge } from "../../../../src/master/state/core/keys.ts";
import { removedInodeId } from "../../../../src/master/state/core/model.ts";
import type { Lineage } from "../../../../src/master/state/core/records/lineage.ts";
import { lineageOf } from "../../../../src/master/state/core/lineage-queries.ts";
import { inodesToStore } from "../../../../src/master/state/lineage/outputs.ts";
import type { Command, CommandOf } from "../../../../src/rpc/protocol/commands.ts";
import { maxOutputBatch } from "../../../../src/rpc/protocol/lineage/job-outputs.ts";
import { extentsOver, type Machine } from "../machine-fixture.ts";

type Recording = CommandOf<"recordLineage">;

/** Names that end in "/" are directories, here and in the entries of an attempt. */
export function recording(names: readonly string[], more: Partial<Recording> = {}): Recording {
  const outputs = names.map((each) => {
    const { path: name, kind } = entryOf(each);
    return {
      path: `/${name}`,
      parent: rootInodeId,
      name,
      kind: kind === "file" ? undefined : kind,
    };
  });
  const job = { argv: ["split"], environment: {}, timeoutMs: 1000, captureStdout: false };
  return { kind: "recordLineage", inputs: [], outputs, job, uid: 1, gid: 2, ...more };
}

function entryOf(name: string) {
  return {
    path: name.replace(/\/$/, ""),
    kind: name.endsWith("/") ? "directory" : "file",
  } as const;
}

export class Jobs {
  readonly #machine: Machine;
  readonly worker: WorkerId;
  /** The modes that the next attempts give their files and directories. */
  modes: { file?: number; directory?: number } = {};

  constructor(machine: Machine, worker = machine.worker("jobs")) {
    this.#machine = machine;
    this.worker = worker;
  }

  record(names: readonly string[], more: Partial<Recording> = {}): LineageId {
    return this.#machine.done(recording(names, more)).lineage!;
  }

  get(id: LineageId): Lineage {
    return lineageOf(this.#machine.state, id)!;
  }

  /** Runs an attempt up to its commit, which it returns. Every batch is sent twice. */
  stage(
    lineage: LineageId,
    names: readonly string[],
    size = 10,
    source?: LineageId,
  ): CommandOf<"commitAttempt"> {
    const [machine, worker] = [this.#machine, this.worker];
    const epoch = machine.done({ kind: "startAttempt", lineage, worker, source }).writeId!;
    const content = { size, hash: String(size), extents: extentsOver(epoch, 0, size) };
    const { committed, outputs: declared } = this.get(lineage);
    const outputs = declared.map(({ inode, kind, hash: known }, output) => {
      const hash = kind === undefined ? content.hash : `${size} ${names.length} ${names[0]}`;
      const mode = this.modes[kind ?? "file"];
      if (kind === undefined && (!committed || hash === known)) return { inode, ...content, mode };
      let from = 0;
      const all = (kind ? names : [""]).map(entryOf);
      for (const batch of batchesOf(all, maxOutputBatch)) {
        const entries = batch.map((each) => ({ ...each, mode: this.modes[each.kind] }));
        const stage = { kind: "stageOutputs", lineage, epoch, output, from, entries } as const;
        if (hash !== known) machine.allDone([stage, stage]);
        const page = { output, from, count: entries.length };
        const inodes = inodesToStore(machine.state, lineage, this.get(lineage), page);
        const files = inodes.flatMap((each) => (each ? { inode: each, ...content } : []));
        const fill = { kind: "fillOutputs", lineage, epoch, files } as const;
        machine.allDone([fill, fill]);
        from += entries.length;
      }
      return { inode, size, hash, extents: [], mode };
    });
    return { kind: "commitAttempt", lineage, epoch, worker, outputs, durationMs: 5 };
  }

  /** Returns "ok" or the refusal. `meanwhile` runs between the leader's check and the command. */
  async publish(
    command: CommandOf<"commitAttempt" | "acceptOutputs">,
    meanwhile?: () => unknown,
  ): Promise<string> {
    const propose = async (checked: Command) => {
      await meanwhile?.();
      return this.#machine.run(checked);
    };
    const options = { reader: this.#machine.state, sync: () => Promise.resolve(), propose };
    const result = await proposePublishing(options, command);
    return result.ok ? "ok" : `${result.code}: ${result.detail}`;
  }

  run(
    lineage: LineageId,
    names: readonly string[],
    size?: number,
    source?: LineageId,
  ): Promise<string> {
    return this.publish(this.stage(lineage, names, size, source));
  }

  accept(lineage: LineageId): Promise<string> {
    return this.publish({
      kind: "acceptOutputs",
      lineage,
      epoch: this.get(lineage).diverged!.epoch,
    });
  }

  /** Empties the removed trees and does all background work on outputs. */
  async cleanUp(clusterTimeMs = 0, historyBytes = 1e9): Promise<void> {
    const policy = { historyRuns: 2, historyAgeMs: 1e9, historyBytes };
    const cleanup = new OutputCleanup(this.#machine.state, policy);
    for (;;) {
      this.#reap();
      const commands = await cleanup.next(clusterTimeMs);
      if (commands.length === 0) return;
      for (const command of commands) this.#machine.done(command);
    }
  }

  names(directory = rootInodeId): string[] {
    return this.#machine.state.entries(edgeRange(directory).from).map(([key]) => nameOfEdge(key));
  }

  #reap(directory = removedInodeId): void {
    const names = this.names(directory);
    for (const name of names) this.#reap(this.#machine.child(directory, name));
    if (names.length > 0) this.#machine.done({ kind: "reapRemoved", directory, names });
  }
}
