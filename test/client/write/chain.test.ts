import assert from "node:assert/strict";
import { chooseChain, type Wanted } from "../../../src/client/write/chain.ts";
import type { Candidate } from "../../../src/client/write/placement.ts";
import type { InodeId, WorkerId } from "../../../src/lib/ids.ts";

function candidate(id: number, freeBytes: number, rest: Partial<Candidate> = {}): Candidate {
  const worker = {
    id: id as WorkerId,
    uuid: `uuid-${id}`,
    host: "h",
    address: "127.0.0.1:1",
    state: "live" as const,
    tiers: [{ medium: "MEM" as const, quotaBytes: freeBytes + 5, usedBytes: 5 }],
    silentMs: 0,
  };
  return { worker, shared: false, distrusted: false, ...rest };
}

function chosen(
  candidates: readonly Candidate[],
  writeReplicas: number,
  more: Partial<Wanted> = {},
): WorkerId[] {
  const wanted = { placement: "local", inode: 5 as InodeId, turn: 0, attempt: 0 } as const;
  return chooseChain(candidates, { ...wanted, writeReplicas, ...more });
}

describe("the chain of a new block file", () => {
  it("starts with the worker whose storage is shared, then takes those with most room", () => {
    const workers = [candidate(1, 10), candidate(2, 30), candidate(3, 1, { shared: true })];
    assert.deepEqual(chosen(workers, 2), [3, 2]);
    assert.deepEqual(chosen(workers, 1), [3]);
  });

  it("is shorter where there are fewer workers, and without those that failed lately", () => {
    const workers = [candidate(1, 10), candidate(2, 30, { distrusted: true })];
    assert.deepEqual(chosen(workers, 2), [1]);
    assert.deepEqual(chosen(workers.slice(1), 2), [2]);
  });

  it("is as long as ever after two failures, and begins with another worker at each attempt", () => {
    const workers = [candidate(1, 10), candidate(2, 30), candidate(3, 20)];
    const chains = [0, 1, 2, 3, 4].map((attempt) => chosen(workers, 2, { attempt }));
    assert.deepEqual(chains, [
      [2, 3],
      [2, 3],
      [3, 1],
      [1, 2],
      [2, 3],
    ]);
  });

  it("takes what a worker need not keep for room: it gives way", () => {
    const full = { quotaBytes: 100, usedBytes: 100, medium: "MEM" as const };
    const of = (id: number, dirtyBytes: number) => {
      const { worker, ...rest } = candidate(id, 0);
      return { ...rest, worker: { ...worker, tiers: [full], dirtyBytes } };
    };
    assert.deepEqual(chosen([of(1, 90), of(2, 10), of(3, 50), candidate(4, 20)], 4), [2, 3, 4, 1]);
  });

  it("lies on several machines, as far as there are others", () => {
    const on = (host: string, each: Candidate) => ({ ...each, worker: { ...each.worker, host } });
    const workers = [
      on("a", candidate(1, 40)),
      on("a", candidate(2, 30)),
      on("b", candidate(3, 20)),
      on("b", candidate(4, 10)),
    ];
    assert.deepEqual(chosen(workers, 3), [1, 3, 2]);
  });

  it("begins with each worker in its turn, or with most room, if that is asked for", () => {
    const workers = [candidate(1, 10, { shared: true }), candidate(2, 30), candidate(3, 20)];
    const turns = [0, 1, 2, 3].map((turn) => chosen(workers, 1, { placement: "round-robin", turn })[0]);
    assert.deepEqual(turns, [1, 2, 3, 1]);
    assert.deepEqual(chosen(workers, 2, { placement: "space" }), [2, 3]);
  });

  it("follows from the file by a hash, by the sizes of workers, and stays when others come", () => {
    const workers = [candidate(1, 1000), candidate(2, 1000), candidate(3, 2000)];
    const first = (all: readonly Candidate[], inode: number) =>
      chosen(all, 1, { placement: "hash", inode: inode as InodeId })[0]!;
    const counts = [0, 0, 0, 0, 0];
    for (let inode = 1; inode <= 4000; inode++) {
      const now = first(workers, inode);
      counts[now]!++;
      const later = first([candidate(4, 1000), ...workers], inode);
      assert.ok(later === now || later === 4);
    }
    const [, one, two, three] = counts as [number, number, number, number];
    assert.ok(Math.abs(one - 1000) < 150 && Math.abs(two - 1000) < 150, counts.join());
    assert.ok(Math.abs(three - 2000) < 150, counts.join());
  });

  it("cannot be made without a live worker, and says what to do", () => {
    assert.throws(() => chosen([], 2), { code: "Unavailable", message: /weir worker/ });
  });
});
