import assert from "node:assert/strict";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { VersionedList } from "../../../src/master/workers/versioned-list.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { ListVersion } from "../../../src/rpc/protocol/master/storage.ts";
import type { WorkerInfo } from "../../../src/rpc/protocol/types/workers.ts";
import { isSilent } from "../../../src/rpc/protocol/worker-silence.ts";
import { encodeBody } from "../../../src/rpc/tcp/wire.ts";
import { WorkerList } from "../../../src/rpc/worker-list.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("A list of 200 workers", () => {
  const clock = new ManualClock();
  const seventh = 7 as WorkerId;
  let workers: WorkerInfo[];
  let master: VersionedList;
  let copy: WorkerList;
  let bytes: number;

  const startMaster = () => {
    const describe = () => workers;
    master = new VersionedList({ records: describe, describe, silentMs: () => 0, clock });
  };
  /** Returns the size of the response. */
  const refresh = () => copy.refresh({ deadlineMs: 1000 }).then(() => bytes);
  const change = (patch: Partial<WorkerInfo>) => {
    workers = workers.map((each) => (each.id === seventh ? { ...each, ...patch } : each));
  };

  beforeEach(async () => {
    workers = Array.from({ length: 200 }, (_, i) => ({
      id: (i + 1) as WorkerId,
      uuid: crypto.randomUUID(),
      host: `host-${i}`,
      address: `10.0.0.${i}:9000`,
      state: "live",
      silentMs: 5,
      dirtyBytes: 100,
      tiers: [{ medium: "SSD", quotaBytes: 2 ** 40, usedBytes: 1 }],
    }));
    startMaster();
    const call = async (_: unknown, { since }: { since: ListVersion | undefined }) => {
      const response = master.changesSince(since);
      bytes = encodeBody(masterApi.workerChanges.response, response).length;
      return response;
    };
    copy = new WorkerList({ call } as Pick<MasterConnection, "call">);
    assert((await refresh()) > 10_000);
  });

  it("costs a few bytes while only cache usage and heartbeat times change", async () => {
    const { generation } = copy;
    workers = workers.map((each) => ({
      ...each,
      silentMs: 900,
      tiers: [{ ...each.tiers[0]!, usedBytes: 2 ** 39 }],
    }));
    assert((await refresh()) <= 20);
    assert.deepEqual([copy.known.size, copy.generation], [200, generation]);
  });

  it("sends new dirty bytes without the row, and a silent worker without the others", async () => {
    change({ dirtyBytes: 5 });
    assert((await refresh()) <= 30);
    change({ silentMs: 4000 });
    assert((await refresh()) <= 200);
    assert(isSilent(copy.known.get(seventh)!));
    assert.equal(copy.known.get(seventh)!.dirtyBytes, 5);
  });

  it("drops a worker that is gone, and starts over with another master", async () => {
    workers = workers.slice(1);
    await refresh();
    assert.equal(copy.known.size, 199);
    change({ state: "lost" });
    startMaster();
    await refresh();
    assert.equal(copy.known.get(seventh)!.state, "lost");
  });
});
