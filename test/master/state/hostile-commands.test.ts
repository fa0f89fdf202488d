/**
 * Tests that no command makes the state machine throw, which would end every master on every
 * replay. The commands fit the current state, apart from a few fields with extreme values.
 */
import assert from "node:assert/strict";
import { inspect } from "node:util";
import * as fc from "fast-check";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import { formatVersion } from "../../../src/lib/codec/format-version.ts";
import { decode, encode } from "../../../src/lib/codec/schema.ts";
import { type Command, command as schema } from "../../../src/rpc/protocol/commands.ts";
import { clientMakers } from "./history/client-commands.ts";
import { History } from "./history/history.ts";
import { leaderMakers } from "./history/leader-commands.ts";
import { Present } from "./history/present.ts";
import { leader, requestOf } from "./machine-fixture.ts";
import { extremeValues } from "../../support/hostile-values.ts";

const runs = Number(process.env["WEIR_MODEL_RUNS"] ?? 10);
const numbers = [0, 1, 2, 99, 100, 101, 0o7777, 2 ** 32, 2 ** 52, 2 ** 53 - 1, -1];
const texts = ["", ".", "..", "/", "a", "a/b", "a\0", "\xff", "__proto__", "x".repeat(300)];

/** Replaces each field with an extreme value of the same type, with a probability of 1 / `odds`. */
function distorted(value: unknown, present: Present, odds: number): unknown {
  const isHit = present.once(odds);
  if (typeof value === "number")
    return isHit ? present.one([...numbers, value - 1, value + 1]) : value;
  if (typeof value === "string") return isHit ? present.one(texts) : value;
  if (typeof value === "boolean") return isHit !== value;
  if (value instanceof Uint8Array) return isHit ? value.subarray(0, present.below(9)) : value;
  if (typeof value !== "object" || value === null) return value;
  if (!Array.isArray(value)) {
    const fields = Object.entries(value);
    return Object.fromEntries(fields.map(([key, each]) => [key, distorted(each, present, odds)]));
  }
  const items = value.map((each) => distorted(each, present, odds));
  return isHit ? present.one([[], [...items, ...items], items.toReversed()]) : items;
}

/** Generates a command with the ids of `fitting`. It may have optional fields that `fitting` lacks. */
async function filled(fitting: Command, present: Present): Promise<Command> {
  const known = new Map<string, unknown[]>();
  JSON.stringify(fitting, (field, value: unknown) => {
    if (typeof value === "number" || typeof value === "string")
      known.set(field, [...(known.get(field) ?? []), value]);
    return value;
  });
  const commands = extremeValues(schema, (field) => known.get(field) ?? [], fitting.kind);
  return (await fc.sample(commands, { seed: present.below(2 ** 31), numRuns: 1 }))[0]!;
}

function isWellTyped(command: unknown): command is Command {
  try {
    decode(schema, encode(schema, command as Command), "command");
    return true;
  } catch {
    return false;
  }
}

async function applyHostile({ machine }: History, random: Random, sequence: number) {
  const isClient = random.below(2) === 0;
  const session = isClient ? new Present(machine, random, leader).client() : leader;
  const present = new Present(machine, random, session);
  const make = present.one<(present: Present) => Command>(
    Object.values(isClient ? clientMakers : leaderMakers),
  );
  const fitting = make(present);
  const command = present.once(2) ? await filled(fitting, present) : distorted(fitting, present, 6);
  if (!isWellTyped(command)) return;
  // A master must stop at a version whose effects it does not know. Only a newer leader proposes one.
  if (command.kind === "raiseClusterVersion" && command.version > formatVersion) return;
  try {
    machine.apply(requestOf([command], { session, sequence, acknowledgedBelow: 0 }));
  } catch (cause) {
    assert.fail(`${inspect(cause)} for ${inspect(command, { depth: 6, maxStringLength: 40 })}`);
  }
}

describe("hostile commands", () => {
  it("never make the state machine throw [slow]", async function () {
    this.timeout(60_000 + 2000 * runs);
    const property = fc.property(fc.noShrink(fc.noBias(fc.nat())), async (seed) => {
      const [history, random] = [new History(), seededRandom(seed)];
      for (let step = 0; step < 150; step++) {
        history.go(random.below(2 ** 31), false);
        for (const i of [0, 1]) await applyHostile(history, random, 500 + 2 * step + i);
      }
    });
    await fc.assert(property, { numRuns: runs });
  });
});
