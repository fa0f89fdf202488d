import assert from "node:assert/strict";
import {
  chooseChain,
  type ChainRequest,
  type Candidate,
} from "../../../src/client/write/placement.ts";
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
  more: Partial<ChainRequest> = {},
): WorkerId[] {
  const wanted = { placement: "local", inode: 5 as InodeId, turn: 0, attempt: 0 } as const;
  return chooseChain(candidates, { ...wanted, writeReplicas, ...more });
}

describe("the write chain of a new block file", () => {
  it("starts with the co-located worker, followed by those with the most free space", () => {
    const workers = [candidate(1, 10), candidate(2, 30), candidate(3, 1, { shared: true })];
    assert.deepEqual(chosen(workers, 2), [3, 2]);
    assert.deepEqual(chosen(workers, 1), [3]);
  });

  it("continues in another zone, also when it replaces a failed worker", () => {
    const workers = ["a", "a", "b", "b"].map((zone, i) => {
      const { worker, ...rest } = candidate(i + 1, 100 - i);
      return { ...rest, worker: { ...worker, zone, host: `host ${i}` } };
    });
    assert.deepEqual(chosen(workers, 2), [1, 3]);
    const afterFailure = workers.map((each, i) => ({ ...each, distrusted: i === 2 }));
    assert.deepEqual(chosen(afterFailure, 2, { attempt: 1 }), [1, 4]);
  });

  it("is shorter if workers are few, and excludes those that failed recently", () => {
    const workers = [candidate(1, 10), candidate(2, 30, { distrusted: true })];
    assert.deepEqual(chosen(workers, 2), [1]);
    assert.deepEqual(chosen(workers.slice(1), 2), [2]);
  });

  it("keeps its length but rotates its first worker after two failures", () => {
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

  it("counts evictable data as free space", () => {
    const full = { quotaBytes: 100, usedBytes: 100, medium: "MEM" as const };
    const of = (id: number, dirtyBytes: number) => {
      const { worker, ...rest } = candidate(id, 0);
      return { ...rest, worker: { ...worker, tiers: [full], dirtyBytes } };
    };
    assert.deepEqual(chosen([of(1, 90), of(2, 10), of(3, 50), candidate(4, 20)], 4), [2, 3, 4, 1]);
  });

  it("spans several hosts if possible", () => {
    const on = (host: string, each: Candidate) => ({ ...each, worker: { ...each.worker, host } });
    const workers = [
      on("a", candidate(1, 40)),
      on("a", candidate(2, 30)),
      on("b", candidate(3, 20)),
      on("b", candidate(4, 10)),
    ];
    assert.deepEqual(chosen(workers, 3), [1, 3, 2]);
  });

  it("selects its first worker by round robin or by free space, as configured", () => {
    const workers = [candidate(1, 10, { shared: true }), candidate(2, 30), candidate(3, 20)];
    const turns = [0, 1, 2, 3].map(
      (turn) => chosen(workers, 1, { placement: "round-robin", turn })[0],
    );
    assert.deepEqual(turns, [1, 2, 3, 1]);
    assert.deepEqual(chosen(workers, 2, { placement: "space" }), [2, 3]);
  });

  it("can use consistent hashing of the file, weighted by worker capacity", () => {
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

  it("fails with a hint if no worker is live", () => {
    assert.throws(() => chosen([], 2), { code: "Unavailable", message: /weir worker/ });
  });
});
