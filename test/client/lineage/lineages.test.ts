/** Tests client operations on dependent lineages against a real state machine. */
import assert from "node:assert/strict";
import { type LineageClient, Lineages } from "../../../src/client/lineage/lineages.ts";
import type { Paths } from "../../../src/client/paths.ts";
import type { InodeId, LineageId } from "../../../src/lib/ids.ts";
import { graphOf } from "../../../src/master/lineage/graph.ts";
import { statusOf } from "../../../src/master/state/core/queries.ts";
import { lineageInfoOf, lineageOf } from "../../../src/master/state/core/lineage-queries.ts";
import { unwrap } from "../../../src/rpc/protocol/command-result.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { Job } from "../../../src/rpc/protocol/lineage/jobs.ts";
import { extentsOver, Machine } from "../../master/state/machine-fixture.ts";
import { persistenceOf } from "../../../src/master/state/core/file-states.ts";

const job: Job = { argv: ["make"], environment: {}, timeoutMs: 1000, captureStdout: false };

describe("the lineage client", () => {
  let machine: Machine;
  let lineages: Lineages;

  beforeEach(() => {
    machine = Machine.make();
    const { state } = machine;
    const read = async (method: unknown, { lineage }: { lineage: LineageId }) =>
      method === masterApi.lineageOf
        ? { lineage: lineageInfoOf(lineage, lineageOf(state, lineage)!) }
        : { nodes: await graphOf(state, { lineage }, "admin") };
    const paths = {
      read,
      execute: async (command: Command, operation: string) =>
        unwrap(machine.run(command), operation),
      stat: async (path: string) => statusOf(machine.at(path)),
      inodes: {
        getStatus: async (inode: InodeId) => statusOf(machine.inode(inode)),
        waitPersisted: async () => {
          machine.settle();
        },
      },
      masters: { call: async () => ({ jobs: 0 }) },
    };
    lineages = new Lineages(paths as unknown as Paths, {} as LineageClient);
  });

  /** Records a job and runs it. */
  function make(path: string, ...from: string[]): LineageId {
    const name = path.slice(1);
    const outputs = [{ path, parent: machine.at("/").id, name }];
    const inputs = from.map((input) => {
      const { id: inode, version } = machine.at(input);
      return { path: input, inode, version };
    });
    const record = { kind: "recordLineage", inputs, outputs, job, uid: 0, gid: 0 } as const;
    const lineage = machine.done(record).lineage!;
    const worker = machine.worker("w");
    const epoch = machine.done({ kind: "startAttempt", lineage, worker }).writeId!;
    const { id: inode } = machine.at(path);
    const made = [{ inode, size: 100, hash: "h", extents: extentsOver(epoch, 0, 100) }];
    const attempt = { lineage, epoch, worker, outputs: made, durationMs: 5 };
    machine.done({ kind: "commitAttempt", ...attempt });
    return lineage;
  }

  it("cascades a delete to jobs that read deleted outputs, persisting their files first", async () => {
    const first = make("/a");
    const second = make("/b", "/a");
    const third = make("/c", "/b");
    machine.done({ kind: "unlink", parent: machine.at("/").id, name: "a", held: false });
    assert.deepEqual(await lineages.delete(first, { cascade: true }), [second, first]);
    assert.deepEqual(persistenceOf[machine.at("/b").writeback.kind], "persisted");
    assert.equal((await lineages.get(third)).state, "done");
  });
});
