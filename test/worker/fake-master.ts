/**
 * A scripted master for worker tests. It accepts registrations and reports, assigns tasks and
 * collects results.
 */
import { sleep } from "../../src/lib/clock.ts";
import type { WeirError } from "../../src/lib/errors.ts";
import type { InodeId, WorkerId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { Infer } from "../../src/lib/codec/schema.ts";
import type { WorkerInfo } from "../../src/rpc/protocol/types/workers.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { RpcServer } from "../../src/rpc/tcp/server.ts";
import type { MountTarget, Task } from "../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../src/rpc/protocol/worker/task-results.ts";
import type { BlockFileReport, heartbeat } from "../../src/rpc/protocol/worker/heartbeats.ts";

type Heartbeat = Infer<typeof heartbeat>;

/** A new epoch for each response makes workers replace their whole list. */
let epoch = 0;

export class FakeMaster {
  /** The latest NATS server of each worker. A test may give each worker its own master. */
  static readonly natsServers = new Map<WorkerId, WorkerInfo["nats"]>();
  readonly port: number;
  readonly beats: Heartbeat[] = [];
  readonly registrations: Infer<typeof masterApi.registerWorker.request>[] = [];
  readonly results: TaskResult[] = [];
  /** The block files that the worker has reported, keyed by "inode.writeId". */
  readonly holds = new Map<string, BlockFileReport>();
  mounts: MountTarget[] = [];
  leader = true;
  term = 1;
  worker = 1 as WorkerId;
  clusterId = "cluster-a";
  blockSizeBytes: number | undefined;
  /** If set, every registration fails with this error. */
  refusal: WeirError | undefined;
  /** Tasks to return in the next heartbeat response only. */
  tasks: Task[] = [];
  resync = false;
  /** Answers every report by asking for a full one. */
  rejectsReports = false;
  register = false;
  /** Inodes whose block files are released as soon as they are reported as dirty. */
  released = new Set<InodeId>();
  /** The master addresses to advertise. */
  masters: string[] | undefined;
  ownAddress: string | undefined;
  #nextSequence = 0;
  readonly #server: RpcServer;

  static async start(): Promise<FakeMaster> {
    return new FakeMaster(
      await RpcServer.listen({ host: "127.0.0.1", port: 0, logger: silentLogger }),
    );
  }

  private constructor(server: RpcServer) {
    this.#server = server;
    this.port = server.port;
    server.handle(masterApi.registerWorker, async (request) => {
      this.registrations.push(request);
      if (this.refusal !== undefined) throw this.refusal;
      this.register = false;
      const { worker, clusterId, blockSizeBytes } = this;
      FakeMaster.natsServers.set(worker, request.nats);
      return { worker, clusterId, blockSizeBytes };
    });
    server.handle(masterApi.clusterHistory, async () => ({
      clusterId: this.clusterId,
      restoredAt: 0,
      terms: [{ term: 1, index: 1, startedMs: 1 }],
      appliedIndex: 1,
    }));
    server.handle(masterApi.workerChanges, async () => ({
      at: { epoch: ++epoch, version: 0 },
      dirtyBytes: [],
      rows: [...FakeMaster.natsServers].map(([id, nats]) => ({
        id,
        nats,
        uuid: String(id),
        host: "h",
        address: "127.0.0.1:1",
        state: "live" as const,
        tiers: [],
        silentMs: 0,
      })),
    }));
    server.handle(masterApi.heartbeat, async (beat, { signal }) => {
      this.beats.push(beat);
      if (beat.full && beat.sequence === 0) this.holds.clear();
      else if (beat.sequence !== this.#nextSequence) this.resync = true;
      this.resync ||= this.rejectsReports;
      this.#nextSequence = beat.sequence + 1;
      for (const each of beat.changed) this.holds.set(`${each.inode}.${each.writeId}`, each);
      for (const { inode, writeId } of beat.removed) this.holds.delete(`${inode}.${writeId}`);
      const waitUntil = performance.now() + beat.waitMs;
      while (
        performance.now() < waitUntil &&
        this.tasks.length === 0 &&
        !this.resync &&
        !signal.aborted
      ) {
        await sleep(5);
      }
      const { resync, register, leader, term, masters, ownAddress } = this;
      this.resync = false;
      const released = beat.changed.filter(({ dirty, inode }) => dirty && this.released.has(inode));
      const tasks = this.tasks.splice(0);
      return {
        term,
        leader,
        appliedIndex: 1,
        tasks,
        resync,
        register,
        released,
        masters,
        ownAddress,
      };
    });
    server.handle(masterApi.taskResults, async ({ results }) => {
      this.results.push(...results);
      return {};
    });
    server.handle(masterApi.pollLookups, async ({ results }) => {
      this.results.push(...results);
      return { tasks: [] };
    });
    server.handle(masterApi.mountTargets, async () => ({ mounts: this.mounts, hiddenKey: "key" }));
  }

  close(): Promise<void> {
    return this.#server.close();
  }
}
