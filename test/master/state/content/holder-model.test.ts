/** Checks holders and lost files against a reference model. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId, type WorkerId, type WriteId } from "../../../../src/lib/ids.ts";
import { workerOf } from "../../../../src/master/state/core/queries.ts";
import { blockFileOf } from "../../../../src/master/state/core/block-file-queries.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";
import { commitCommand, createCommand, extentsOver } from "../machine-fixture.ts";
import { checkRows } from "../../../support/check-rows.ts";

const workers = ["one", "two", "three"] as const;
const worker = fc.nat(2);

const step = fc.oneof(
  fc.record({ kind: fc.constantFrom("register" as const, "lose" as const), worker }),
  fc.record({ kind: fc.constant("register" as const), worker }),
  fc.record({
    kind: fc.constantFrom("drain" as const, "stay" as const, "forget" as const),
    worker,
  }),
  fc.record({
    kind: fc.constant("write" as const),
    holders: fc.uniqueArray(worker, { minLength: 1, maxLength: 3 }),
    isOpen: fc.boolean(),
  }),
  fc.record({
    kind: fc.constant("write" as const),
    holders: fc.uniqueArray(worker, { minLength: 1, maxLength: 3 }),
    isOpen: fc.constant(true),
  }),
  fc.record({ kind: fc.constant("close" as const), file: fc.nat(6) }),
  fc.record({ kind: fc.constant("remove" as const), file: fc.nat(6) }),
  fc.record({
    kind: fc.constant("add" as const),
    worker,
    size: fc.constantFrom(150, 150, 150, 149),
    files: fc.uniqueArray(fc.nat(6), { maxLength: 4 }),
  }),
  fc.record({
    kind: fc.constant("gone" as const),
    worker,
    files: fc.uniqueArray(fc.nat(6), { maxLength: 4 }),
  }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

interface File {
  readonly inode: InodeId;
  readonly writeId: WriteId;
  holders: readonly WorkerId[];
  readonly hasContent: boolean;
  isOpen: boolean;
  hasName: boolean;
}

describe("holders", () => {
  it("match a reference model as workers join, fail, leave and lose replicas [slow]", async () => {
    await followsModel(step, () => {
      const driver = new Driver();
      const { machine } = driver;
      const session = machine.openSession();
      const live = new Set<WorkerId>();
      const ids = new Map<number, WorkerId>();
      const drained = new Set<WorkerId>();
      /** A worker that reuses a forgotten worker's name is a new worker. */
      const forgotten = new Set<WorkerId>();
      const files: File[] = [];
      const idOf = (place: number) => ids.get(place) ?? (99 as WorkerId);
      const acceptsNewReplicas = (id: WorkerId) => live.has(id) && !drained.has(id);

      const apply = (step: Step): void => {
        switch (step.kind) {
          case "register": {
            const uuid = workers[step.worker]!;
            const command = { kind: "registerWorker", uuid, host: "h", address: "a:1" } as const;
            const result = driver.run({ ...command, tiers: [] });
            assert.ok(result.ok);
            const id = result.worker!;
            assert.equal(ids.get(step.worker) ?? id, id, "it was another one before");
            assert.ok(!forgotten.has(id), "it is one that was forgotten");
            ids.set(step.worker, id);
            live.add(id);
            return;
          }
          case "lose": {
            const answer = driver.answer({ kind: "workerLost", worker: idOf(step.worker) });
            assert.equal(answer, ids.has(step.worker) ? "done" : "NotFound");
            live.delete(idOf(step.worker));
            return;
          }
          case "drain":
          case "stay": {
            const [id, end] = [idOf(step.worker), step.kind === "stay"];
            const isLast = ![...live].some((each) => each !== id && acceptsNewReplicas(each));
            const code = !end && !drained.has(id) && isLast ? "Busy" : "done";
            const answer = driver.answer({ kind: "drainWorker", worker: id, end });
            assert.equal(answer, ids.has(step.worker) ? code : "NotFound");
            if (end) drained.delete(id);
            else if (answer === "done") drained.add(id);
            return;
          }
          case "forget": {
            const id = idOf(step.worker);
            const answer = driver.answer({ kind: "forgetWorker", worker: id });
            assert.equal(
              answer,
              live.has(id) ? "Busy" : ids.has(step.worker) ? "done" : "NotFound",
            );
            if (answer !== "done") return;
            ids.delete(step.worker);
            forgotten.add(id);
            return;
          }
          case "write": {
            const name = String(files.length);
            const wanted = createCommand(rootInodeId, name, {
              lease: true,
              writeType: "MUST_CACHE",
            });
            const made = driver.run(wanted, session);
            assert.ok(made.ok);
            const [inode, writeId] = [made.status!.inode, made.writeId!];
            const commit = commitCommand({
              inode,
              writeId,
              size: 150,
              release: !step.isOpen,
              extents: extentsOver(writeId, 0, 150),
              holders: step.holders.map(idOf),
            });
            const areKnown = step.holders.every((each) => ids.has(each));
            // A commit is acknowledged only if a live worker has the data.
            const named = step.holders.map(idOf);
            const areWilling = areKnown && !named.some((each) => drained.has(each));
            const isKept = areWilling && named.some((each) => live.has(each));
            const refusal = areKnown ? "Stale" : "InvalidArgument";
            assert.equal(driver.answer(commit, session), isKept ? "done" : refusal);
            const holders = isKept ? named : [];
            files.push({
              inode,
              writeId,
              holders,
              hasContent: isKept,
              hasName: true,
              isOpen: step.isOpen || !isKept,
            });
            return;
          }
          case "close": {
            const file = files[step.file];
            if (file === undefined) return;
            const { inode, writeId } = file;
            const answer = driver.answer({ kind: "releaseLease", inode, writeId }, session);
            assert.equal(answer, file.isOpen ? "done" : "LeaseLost");
            file.isOpen = false;
            return;
          }
          case "remove": {
            const file = files[step.file];
            if (file === undefined) return;
            const unlink = {
              kind: "unlink",
              parent: rootInodeId,
              name: String(step.file),
            } as const;
            const answer = driver.answer({ ...unlink, held: false });
            assert.equal(answer, file.hasName ? "done" : "NotFound");
            file.hasName = false;
            return;
          }
          case "add": {
            const [{ size }, id] = [step, idOf(step.worker)];
            const copied = step.files.flatMap((place) => files[place] ?? []);
            const blockFiles = copied.map(({ inode, writeId }) => ({ inode, writeId, size }));
            const result = driver.run({
              kind: "addHolder",
              worker: id,
              blockFiles,
            });
            if (!acceptsNewReplicas(id)) {
              assert.equal(result.ok || result.code, ids.has(step.worker) ? "Stale" : "NotFound");
              return;
            }
            const kept = copied.filter((file) => file.hasContent && !file.isOpen && size === 150);
            assert.equal(result.ok && result.count, kept.length);
            for (const file of kept) {
              if (file.holders.includes(id)) continue;
              // Replace a lost holder if there is one, otherwise a draining one.
              const leaving =
                file.holders.find((each) => !live.has(each)) ??
                file.holders.find((each) => drained.has(each));
              file.holders = [...file.holders.filter((each) => each !== leaving), id];
            }
            return;
          }
          case "gone": {
            const lacking = step.files.flatMap((place) => files[place] ?? []);
            const blockFiles = lacking.map(({ inode, writeId }) => ({ inode, writeId }));
            const gone = { kind: "holderGone", worker: idOf(step.worker), blockFiles } as const;
            assert.equal(driver.answer(gone), ids.has(step.worker) ? "done" : "NotFound");
            // A block file that is still being written may have reappeared.
            for (const file of lacking) {
              if (!file.isOpen) file.holders = file.holders.filter((each) => each !== gone.worker);
            }
          }
        }
      };

      const check = () => {
        for (const id of [...ids.values(), ...forgotten]) {
          const { state, draining = false } = workerOf(machine.state, id)!;
          const wanted = forgotten.has(id) ? "gone" : live.has(id) ? "live" : "lost";
          assert.deepEqual([state, draining], [wanted, drained.has(id)]);
        }
        for (const { inode, writeId, holders } of files) {
          const found = blockFileOf(machine.state, inode, writeId)?.holders ?? [];
          assert.deepEqual([...found].sort(), [...holders].sort());
        }
        const found = checkRows(machine.state.all(), { index: machine.index, buckets: 16 });
        const lost = found.filter((each) => each.check === "lost").map(({ inode }) => inode);
        // A file that only awaits deletion is not reported.
        const isLost = ({ hasContent, hasName, isOpen, holders }: File) =>
          hasContent && (hasName || isOpen) && holders.every((each) => !live.has(each));
        assert.deepEqual(
          lost,
          files.filter(isLost).map(({ inode }) => inode),
        );
      };
      return { driver, apply, check };
    });
  });
});
