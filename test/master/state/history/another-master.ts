/** Replays a log on a second master that speculates, crashes, restarts and installs snapshots. */
import assert from "node:assert/strict";
import { type Random, seededRandom } from "../../../../src/lib/clock.ts";
import { type AppliedEntry, applyEntry, rangesOf } from "../../../../src/master/state/machine.ts";
import { PrefetchPlan } from "../../../../src/master/state/prefetch.ts";
import type { Metastore, PointReader } from "../../../../src/master/metastore/types.ts";
import { WriteSet } from "../../../../src/master/metastore/write-set.ts";
import { MemoryMetastore } from "../../../support/fakes/memory-metastore.ts";
import { asSent, type Machine } from "../machine-fixture.ts";

/** A metastore that can restart after a crash or from a snapshot. */
export interface Restartable<Store extends Metastore> {
  readonly open: () => Promise<Store>;
  readonly crash: (store: Store) => Promise<Store>;
}

/** Runs `follow` with an in-memory metastore. */
export function followInMemory(machine: Machine, seed = machine.index): Promise<void> {
  const memory: Restartable<MemoryMetastore> = {
    open: async () => new MemoryMetastore(),
    crash: async (metastore) => metastore.crash(),
  };
  return follow(machine, memory, seededRandom(seed));
}

/** Replays a master's log with faults and checks that responses and state match. */
export async function follow<Store extends Metastore>(
  machine: Machine,
  { open, crash }: Restartable<Store>,
  random: Random,
): Promise<void> {
  let store = await open();
  while (store.appliedIndex < machine.index) {
    const index = store.appliedIndex + 1;
    const entry = machine.entries[index - 1]!;
    const ahead = new PrefetchPlan(entry);
    await store.readAhead(ahead.named());
    const ranges = rangesOf(entry, store);
    await store.load(ranges);
    for (const keys of ahead.following(store)) await store.readAhead(keys);
    const isSpeculative = ranges.length === 0 && index % 2 === 0;
    const writes = isSpeculative ? new WriteSet(frozenView(store)) : undefined;
    const again = applyEntry(writes ?? store, index, entry);
    writes?.applyTo(store);
    store.release(ranges);
    store.applied(index, 1);
    assert.deepEqual(shown(again), shown(machine.applied[index - 1]!), `entry ${String(index)}`);
    const chance = random.below(40);
    if (chance < 4) await store.flush();
    if (chance === 4) {
      store = await crash(store);
    } else if (chance === 5) {
      const snapshot = await store.snapshot();
      const { index: at, term, hash } = snapshot;
      const next = await open();
      const files = random.below(2) === 0 ? snapshot.files?.() : undefined;
      if (files === undefined) await next.install(at, term, snapshot.rows(), hash);
      else await next.installFiles(at, term, files, hash);
      await snapshot.close();
      await store.close();
      store = next;
    }
  }
  assert.equal(store.hash(), machine.state.hash());
  await store.close();
}

/** Freezes the records that are read. A change in place would be visible before the commit. */
function frozenView(store: PointReader): PointReader {
  return { get: (key) => store.get(key), read: (schema, key) => frozen(store.read(schema, key)) };
}

function frozen<T>(value: T): T {
  if (Object.isFrozen(value) || ArrayBuffer.isView(value)) return value;
  for (const part of Object.values(value as object)) frozen(part);
  return Object.freeze(value);
}

function shown({ results, positions, replayed, events, changes }: AppliedEntry) {
  const { inodes, links, recalled, endedWaits } = changes;
  const told = { inodes, links, recalled, endedWaits };
  return { answers: asSent(results), positions, replayed, events, ...told };
}
