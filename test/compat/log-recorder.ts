/**
 * A mocha plugin that records the logs of the state machine's tests in the file `WEIR_RECORDED_LOGS`.
 * Those tests reach the rare branches, and random histories add every kind of command.
 */
import { seededRandom } from "../../src/lib/clock.ts";
import { encode } from "../../src/lib/codec/schema.ts";
import { entryPayload } from "../../src/rpc/protocol/commands.ts";
import { allKinds, History } from "../master/state/history/history.ts";
import { Machine } from "../master/state/machine-fixture.ts";
import { type RecordedLog, replay, writeLogs } from "./recorded-log.ts";

/** Tests of limits have long logs that repeat one command. Only their beginning is kept. */
const maxEntries = 250;
const maxEntryBytes = 20_000;
/** Model tests make many similar logs. */
const maxLogsPerTest = 8;

const logs = new Map<string, RecordedLog>();
let machines = new Set<Machine>();

// oxlint-disable-next-line typescript/unbound-method -- it is called with `this` below
const { applyEntry } = Machine.prototype;
Machine.prototype.applyEntry = function (entry) {
  machines.add(this);
  this.isChecked = false;
  return applyEntry.call(this, entry);
};

function record(title: string, machine: Machine): void {
  const entries: Uint8Array[] = [];
  for (const entry of machine.entries.slice(0, maxEntries)) {
    const bytes = encode(entryPayload, entry);
    if (bytes.length > maxEntryBytes) break;
    entries.push(Buffer.from(bytes));
  }
  // A test that also edits rows directly can have a log that does not apply to its end.
  const outcomes: number[] = [];
  try {
    for (const { outcome } of replay(entries)) outcomes.push(outcome);
  } catch {
    entries.length = outcomes.length;
  }
  logs.set(outcomes.join(), { title, entries, outcomes });
}

function recordRandomHistories(): void {
  const random = seededRandom(1);
  const missing = new Set(
    allKinds.filter((kind) => !["refuseCommand", "bootstrap"].includes(kind)),
  );
  for (let count = 0; missing.size > 0; count++) {
    const history = new History();
    for (let i = 0; i < 100; i++) history.go(random.below(2 ** 31), false);
    const before = missing.size;
    for (const kind of history.done()) missing.delete(kind);
    if (missing.size < before) record(`random history ${count}`, history.machine);
  }
}

export const mochaHooks = {
  afterEach(this: Mocha.Context): void {
    const used = [...machines].slice(0, maxLogsPerTest);
    machines = new Set();
    for (const machine of used) record(this.currentTest!.fullTitle(), machine);
  },
  afterAll(this: Mocha.Context): void {
    this.timeout(300_000);
    recordRandomHistories();
    writeLogs(process.env["WEIR_RECORDED_LOGS"]!, [...logs.values()]);
  },
};
