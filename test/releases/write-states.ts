/**
 * Runs the state machine of an old build, and writes the states that it passes through to a file.
 * Arguments: the build's directory, the file, a seed, and the number of random histories.
 */
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { serialize } from "node:v8";
import { seededRandom } from "../../src/lib/clock.ts";
import type * as Codec from "../../src/lib/codec/schema.ts";
import type * as Model from "../../src/master/state/core/model.ts";
import type * as Queries from "../../src/master/state/core/queries.ts";
import type * as Commands from "../../src/rpc/protocol/commands.ts";
import type * as Conflicts from "../../src/rpc/protocol/conflicts.ts";
import type * as Logs from "../compat/recorded-log.ts";
import type * as Histories from "../master/state/history/history.ts";
import type * as Fixture from "../master/state/machine-fixture.ts";

export interface OldState {
  readonly title: string;
  readonly index: number;
  readonly rows: readonly (readonly [string, Uint8Array])[];
  /** Rows by key, as the old build decodes them. An inode also has its `status`. */
  readonly records: ReadonlyMap<string, Record<string, unknown>>;
}

const [build, file, seed, historyCount] = process.argv.slice(2) as [string, string, string, string];
// What is used here has the same signatures in the old builds as in this one.
const load = (path: string): Promise<unknown> => import(join(build, path));
const { decode } = (await load("src/lib/codec/schema.ts")) as typeof Codec;
// The old builds have all record schemas in this file.
const model = (await load("src/master/state/core/model.ts")) as typeof Model &
  Record<"lineage" | "writebackOp" | "session", Codec.Schema<object>>;
const { statusOf } = (await load("src/master/state/core/queries.ts")) as typeof Queries;
const { baseVersion } = (await load("src/rpc/protocol/conflicts.ts")) as typeof Conflicts;
const { entryPayload } = (await load("src/rpc/protocol/commands.ts")) as typeof Commands;
const { History } = (await load("test/master/state/history/history.ts")) as typeof Histories;
const { Machine } = (await load("test/master/state/machine-fixture.ts")) as typeof Fixture;

const schemas = new Map<string, Codec.Schema<object>>([
  ["lineage", model.lineage],
  ["ufsop", model.writebackOp],
  ["mount", model.mount],
  ["session", model.session],
  ["base", baseVersion],
]);
const states: OldState[] = [];

function record(title: string, { state, index }: Fixture.Machine): void {
  const rows = state.all().map(([key, value]) => [key, new Uint8Array(value)] as const);
  const records = new Map<string, Record<string, unknown>>();
  for (const [key, value] of rows) {
    const schema = schemas.get(key.split("/")[0]!);
    if (schema !== undefined) records.set(key, { ...decode(schema, Buffer.from(value), key) });
    if (!key.startsWith("inode/")) continue;
    const inode = decode(model.inode, Buffer.from(value), key);
    records.set(key, { ...inode, status: statusOf(inode) });
  }
  states.push({ title: `${title}, entry ${index}`, index, rows, records });
}

const random = seededRandom(Number(seed));
for (let count = 0; count < Number(historyCount); count++) {
  const history = new History();
  for (let i = 1; i <= 200; i++) {
    history.go(random.below(2 ** 31), false);
    if (i % 100 === 0) record(`history ${count}`, history.machine);
  }
}

// Format 16 has recorded the logs of its state machine's tests, which reach the rare states.
const logs = join(build, "test/compat/fixtures/format-16/logs.br");
if (existsSync(logs)) {
  const { readLogs } = (await load("test/compat/recorded-log.ts")) as typeof Logs;
  for (const { title, entries } of readLogs(logs)) {
    const machine = Object.assign(new Machine(), { isChecked: false });
    const stops = [entries.length, entries.length - 1 - random.below(4)];
    for (const bytes of entries) {
      machine.applyEntry(decode(entryPayload, bytes, "entry"));
      if (stops.includes(machine.index)) record(title, machine);
    }
  }
}
writeFileSync(file, serialize(states));
