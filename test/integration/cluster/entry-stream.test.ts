/** With one master down, a paused leader cannot be replaced, so the follower shows what it had sent. */
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { ListingWorker, MasterCluster, TestSession } from "../support/master-cluster.ts";

const within = { deadlineMs: 30_000, idempotent: true };
const master = { tickMs: 150 };
const range = { family: "fcntl", from: 0, to: 1 } as const;

describe("During a stream of entries, a follower learns at once", () => {
  let cluster: MasterCluster;
  let admin: MasterConnection;
  let peer: MasterConnection;
  let session: TestSession;
  let inode: InodeId;

  const lock = (owner: string) =>
    session.do({
      kind: "lock",
      inode,
      ...range,
      owner,
      isExclusive: true,
      process: 1,
      waits: true,
    });
  const unlock = (owner: string) => session.do({ kind: "unlock", inode, ...range, owner });
  const statusOf = (place: number) =>
    admin.each[place]!.call(masterApi.status, { exact: false }, within);

  before(async () => {
    const directory = mkdtempSync(join(tmpdir(), "weir-entry-stream-"));
    cluster = await MasterCluster.start(directory, { master });
    [admin, peer] = [cluster.connect(), cluster.connect("master")];
    session = await TestSession.open(admin);
    const worker = await ListingWorker.start(cluster);
    inode = (await session.create(rootInodeId, "file").finally(() => worker.stop())).status!.inode;
    await cluster.settled(admin);
    await cluster.masters[2]!.kill();
    await unlock("nobody");
  });

  after(async () => {
    admin.close();
    peer.close();
    await cluster.close();
  });

  /** Checks that `act` makes the leader announce all earlier commits. */
  async function assertAnnounces(act: () => Promise<unknown>): Promise<void> {
    const endMs = performance.now() + 7 * master.tickMs;
    while (performance.now() < endMs) await unlock("nobody");
    const leader = await cluster.leader(admin);
    const { appliedIndex } = await statusOf(leader);
    await act();
    // This commit shows that the follower has received the messages before it.
    await unlock("nobody");
    cluster.masters[leader]!.pause();
    await eventually(
      "the follower to apply the stream",
      async () => (await statusOf(1 - leader)).appliedIndex >= appliedIndex,
    ).finally(() => cluster.masters[leader]!.resume());
  }

  it("of a granted lock", async () => {
    await lock("holder");
    await lock("waiter");
    await assertAnnounces(() => unlock("holder"));
  });

  it("of the entries that precede the sync times which it has asked for", async () => {
    const ask = () => peer.call(masterApi.freshness, { queries: [] }, within);
    await ask();
    await assertAnnounces(ask);
  });
});
