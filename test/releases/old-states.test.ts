/**
 * Converts thousands of states that the old state machines have really reached. The samples of real
 * clusters have few of the rare ones, such as a file that waits for its revert.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { deserialize } from "node:v8";
import type { Rows } from "../../src/conversion/rows.ts";
import { convertRows } from "../../src/conversion/steps.ts";
import { seededRandom } from "../../src/lib/clock.ts";
import { decode, type Schema } from "../../src/lib/codec/schema.ts";
import { everything } from "../../src/master/metastore/types.ts";
import { firstIdOf } from "../../src/master/state/core/keys.ts";
import * as model from "../../src/master/state/core/model.ts";
import * as sessionModel from "../../src/master/state/core/records/sessions.ts";
import * as lineageModel from "../../src/master/state/core/records/lineage.ts";
import * as writebackModel from "../../src/master/state/core/records/writeback.ts";
import { clockOf, statusOf } from "../../src/master/state/core/queries.ts";
import { baseVersion } from "../../src/rpc/protocol/conflicts.ts";
import { leavesOf } from "../compat/conversion/scenario.ts";
import { clientMakers } from "../master/state/history/client-commands.ts";
import { leaderMakers } from "../master/state/history/leader-commands.ts";
import { Present } from "../master/state/history/present.ts";
import { checkInvariants } from "../master/state/invariants.ts";
import { leader, Machine } from "../master/state/machine-fixture.ts";
import { releasedBuild } from "../support/released-builds.ts";
import { withTempDir } from "../support/temp-dir.ts";
import type { OldState } from "./write-states.ts";

const seed = Number(process.env["WEIR_PROPERTY_SEED"] ?? 1);
const historyCount = 40;

const schemas = new Map<string, Schema<unknown>>([
  ["inode", model.inode],
  ["lineage", lineageModel.lineage],
  ["ufsop", writebackModel.writebackOp],
  ["mount", model.mount],
  ["session", sessionModel.session],
  ["base", baseVersion],
]);

async function statesOf(format: 15 | 16): Promise<OldState[]> {
  const build = await releasedBuild(format);
  return await withTempDir(async (directory) => {
    const file = join(directory, "states");
    const script = join(import.meta.dirname, "write-states.ts");
    const args = ["--import", "tsx", script, build, file, `${seed}`, `${historyCount}`];
    await promisify(execFile)(process.execPath, args, { env: { PATH: process.env["PATH"] } });
    return deserialize(await readFile(file)) as OldState[];
  });
}

async function convertedMachine({ rows, index }: OldState, format: number): Promise<Machine> {
  const source: Rows = async function* ({ from, to }) {
    yield rows.filter(([key]) => from <= key && key < to);
  };
  const machine = new Machine();
  await machine.state.install(index, 1, (await convertRows(source, format))(everything));
  machine.entries.length = index;
  machine.isChecked = false;
  const { clusterTimeMs, wallTime } = clockOf(machine.state);
  return Object.assign(machine, { clusterTimeMs, wallSeconds: wallTime.sec });
}

/** Where an old field is now. Those without a place are covered by the invariants, or by the status. */
const moves: readonly [RegExp, string | undefined][] = [
  [/^\.(form|persistence|changedAt|queuedAt|closing|waits|status\.dataSet)\b/, undefined],
  [/^\.(observed|foundTimes|givenMtime)\b|\.previous\.form$/, undefined],
  [/^\.(draft|pendingRestore)\.previous\.source\.(shown|named)/, ".unfinished.previous.content.$2"],
  [/^\.(draft|pendingRestore)\.previous\.source/, ".unfinished.previous.content.source"],
  [/^\.(draft|pendingRestore)\b/, ".unfinished"],
  [/^\.source\.(shown|named)/, ".content.$1"],
  [/^\.(source|oldObject|former)\b/, ".content.$1"],
  [/^\.persistOp/, ".writeback.op"],
  [/^\.removeOp/, ".location.op"],
  [/^\.aside/, ".location.owner"],
  [/^\.hiddenPath/, ".location.path"],
  [/^\.heir/, ".location.heir"],
  [/^\.leftAt/, ".location"],
  [/^\.lineageId/, ".lineage.producer"],
  [/^\.(part|producedVersion|readers|isHollow|contentHash|bucketVersion)\b/, ".lineage.$1"],
  [/^\.upload$/, ".multipart.upload"],
  [/^\.partOf/, ".multipart"],
  [/^\.(retained|trashedFile)\b/, ".trash.$1"],
  [/^\.spareIn/, ".trash.spare.parent"],
  [/^\.shownLink/, ".trash.spare.shownLink"],
  [/^\.action\.(mode|uid|gid|acls)\b/, ".action.rights.$1"],
];

function assertNothingLost({ records }: OldState, { state }: Machine): void {
  const dataSets = [...records].filter(
    ([key, old]) => key.startsWith("mount/") && old["immutable"],
  );
  for (const [key, old] of records) {
    // old-cluster.ts checks these.
    if (dataSets.some(([, mount]) => mount === old || mount["root"] === old["id"])) continue;
    const schema = schemas.get(key.split("/")[0]!)!;
    const record = decode(schema, state.get(key)!, key) as model.Inode;
    const now = new Map(
      leavesOf({ ...record, status: schema === model.inode && statusOf(record) }),
    );
    for (const [path, value] of leavesOf(old)) {
      const [from, to] = moves.find(([pattern]) => pattern.test(path)) ?? [/^/, ""];
      // An object that is at its hidden path has left all earlier places.
      if (to === undefined || (old["aside"] && /^\.(heir|removeOp)/.test(path))) continue;
      assert.equal(now.get(path.replace(from, to)), value, `${path} of ${JSON.stringify(key)}`);
    }
  }
}

/** Does what the first leader does, and then applies random commands. */
function carryOn(machine: Machine): void {
  for (let left; (left = machine.state.entries("session/")).length > 0;)
    machine.done({ kind: "closeSession", session: firstIdOf(left[0]![0]) as never });
  const random = seededRandom(seed + machine.index);
  const session = machine.openSession();
  const done = ["ufsDone", "ufsDone", "ufsFailed", "discardWriteback"] as const;
  const kinds = [...Object.keys(clientMakers), ...Object.keys(leaderMakers)];
  const makers = { ...clientMakers, ...leaderMakers };
  for (let i = 0; i < 24; i++) {
    const present = new Present(machine, random, session);
    const kind = present.one(i % 2 === 0 ? done : kinds) as keyof typeof makers;
    machine.run(makers[kind](present), kind in clientMakers ? session : leader);
  }
  checkInvariants(machine.state);
}

for (const format of [15, 16] as const) {
  describe(`the states of format ${format}`, function () {
    this.timeout(14 * 60_000);

    it("keep every field and invariant when converted, and the state machine carries on", async () => {
      const states = await statesOf(format);
      assert.ok(states.length >= 2 * historyCount);
      const failures: string[] = [];
      for (const old of states.filter(({ rows }) => rows.length > 1)) {
        try {
          const machine = await convertedMachine(old, format);
          assertNothingLost(old, machine);
          checkInvariants(machine.state);
          carryOn(machine);
        } catch (error) {
          failures.push(
            `${old.title}: ${(error as Error).stack!.split("\n").slice(0, 8).join(" ")}`,
          );
        }
      }
      assert.equal(failures.length, 0, `Seed ${seed}:\n${failures.slice(0, 40).join("\n")}`);
    });
  });
}
