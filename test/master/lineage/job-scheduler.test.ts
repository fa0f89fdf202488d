import assert from "node:assert/strict";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import {
  type JobHost,
  JobScheduler,
  type JobSlot,
  type JobSlotRequest,
} from "../../../src/master/lineage/job-scheduler.ts";
import { noResources } from "../../../src/rpc/protocol/lineage/job-resources.ts";
import type { Job } from "../../../src/rpc/protocol/lineage/jobs.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const [one, two, three] = [1, 2, 3] as WorkerId[] as [WorkerId, WorkerId, WorkerId];

const job: Job = { argv: ["true"], environment: {}, timeoutMs: 1000, captureStdout: false };
const able = { limitsJobs: false, isolatesJobs: false };
const withGpus = (keys: string) => ({ ...noResources, gpus: keys.split("") });

describe("the job scheduler", () => {
  let clock: ManualClock;
  let leaderTerm: AbortController;
  let hosts: JobHost[];
  let expectsWorkerFor: boolean;
  let scheduler: JobScheduler;
  /** Slots in the order in which they were given. */
  let given: { name: string; slot: JobSlot | undefined }[];
  /** Why each job last had to wait, or was refused. */
  let reasons: Record<string, string>;

  beforeEach(() => {
    clock = new ManualClock();
    leaderTerm = new AbortController();
    hosts = [one, two].map((id) => ({ id, slots: 2, ...able }));
    expectsWorkerFor = false;
    scheduler = new JobScheduler({
      hosts: () => hosts,
      expectsWorkerFor: () => expectsWorkerFor,
      clock,
      leaderTerm,
    });
    given = [];
    reasons = {};
  });
  afterEach(() => leaderTerm.abort(new WeirError("NotLeader", "Another leads")));

  function take(name: string, overrides: Partial<JobSlotRequest> = {}): void {
    const plain = { prefer: [], avoid: undefined, isRead: () => false };
    const onWait = (reason: string) => (reasons[name] = reason);
    const wish = { ...plain, job, onWait, ...overrides };
    scheduler.take(wish).then(
      (slot) => given.push({ name, slot }),
      (error: unknown) => (reasons[name] = hasCode(error, "NotSupported") ? error.message : ""),
    );
  }
  const workers = () => given.map(({ slot }) => slot?.worker);
  const names = () => given.map(({ name }) => name);

  it("prefers the inputs' holder and falls back after a timeout", async () => {
    for (let i = 0; i < 6; i++) take(String(i), { prefer: [one] });
    await turn();
    assert.deepEqual(workers(), [one, one]);
    given[0]!.slot!.free();
    await turn();
    assert.deepEqual(workers(), [one, one, one]);
    clock.advance(1000);
    await turn();
    assert.deepEqual(workers(), [one, one, one, two, two]);
    given[3]!.slot!.free();
    // Releasing a slot twice frees it only once.
    given[3]!.slot!.free();
    take("last", { prefer: [one] });
    await turn();
    assert.deepEqual(workers(), [one, one, one, two, two, two]);
  });

  it("runs jobs with waiting readers first, then in arrival order", async () => {
    hosts = [{ id: one, slots: 1, ...able }];
    let isRead = false;
    take("running");
    await turn();
    for (const name of ["first", "second"]) take(name);
    take("read", { isRead: () => isRead });
    await turn();
    isRead = true;
    while (given.length < 4) {
      given.at(-1)!.slot!.free();
      await turn();
    }
    assert.deepEqual(names(), ["running", "read", "first", "second"]);
  });

  it("counts jobs already running on a worker", async () => {
    hosts = [{ id: one, slots: 1, ...able }];
    const slot = scheduler.occupy(one);
    take("next");
    await turn();
    assert.deepEqual(given, []);
    slot.free();
    await turn();
    assert.deepEqual(workers(), [one]);
  });

  it("retries on a different worker if possible", async () => {
    hosts.unshift({ id: three, slots: 9, ...able });
    take("a", { avoid: three });
    await turn();
    hosts = hosts.slice(0, 1);
    take("b", { avoid: three });
    await turn();
    assert.deepEqual(workers(), [one, three]);
  });

  it("prefers a worker with the job's mount point", async () => {
    const at = (point: string) => ({ ...job, mount: { point, directories: undefined } });
    hosts[1] = { id: two, slots: 9, ...able, mountPoint: "/other" };
    hosts.push({ id: three, slots: 1, ...able, mountPoint: "/mnt" });
    take("a", { prefer: [one, two], job: at("/mnt") });
    take("b", { prefer: [one], job: at("/nowhere") });
    await turn();
    assert.deepEqual(workers(), [three, one]);
  });

  it("prefers a worker that can enforce the job's limits", async () => {
    const limited = { ...job, memoryBytes: 2 ** 30 };
    hosts.push({ id: three, slots: 1, ...able, limitsJobs: true });
    take("a", { prefer: [one], job: limited });
    await turn();
    hosts.pop();
    take("b", { prefer: [one], job: limited });
    await turn();
    assert.deepEqual(workers(), [three, one]);
  });

  it("gives an ordinary user's job to a worker that can isolate it", async () => {
    hosts.push({ id: three, slots: 1, ...able, isolatesJobs: true });
    take("a", { prefer: [one], needsIsolation: true });
    await turn();
    assert.deepEqual(workers(), [three]);
  });

  it("counts GPUs, and does not let small jobs starve a large one", async () => {
    hosts.push({ id: three, slots: 8, ...able, offer: withGpus("abcd") });
    const resumed = scheduler.occupy(three, 2);
    for (const [name, gpus] of Object.entries({ a: 1, large: 3, small: 1, plain: 0 }))
      take(name, { job: { ...job, gpus } });
    await turn();
    assert.deepEqual(names(), ["a", "plain"]);
    resumed.free();
    await turn();
    assert.deepEqual(names(), ["a", "plain", "large"]);
    given[0]!.slot!.free();
    await turn();
    assert.deepEqual(workers(), [three, three, three, three]);
  });

  it("counts the GPUs that workers share once, and holds them on all of those", async () => {
    hosts = [
      { id: one, slots: 8, ...able, offer: withGpus("abc") },
      { id: two, slots: 8, ...able, offer: withGpus("cd") },
    ];
    const running = scheduler.occupy(two, 1);
    take("large", { job: { ...job, gpus: 3 } });
    take("small", { job: { ...job, gpus: 1 } });
    await turn();
    assert.deepEqual(reasons, {
      large: "3 free GPUs on one worker",
      small: "1 free GPU on one worker, after earlier jobs",
    });
    running.free();
    await turn();
    assert.deepEqual(
      [names(), workers()],
      [
        ["large", "small"],
        [one, two],
      ],
    );
  });

  it("refuses a job that no worker can run, even while all are busy", async () => {
    hosts = [
      { id: one, slots: 1, ...able, offer: { ...noResources, engine: "slurm", partitions: ["p"] } },
      { id: two, slots: 1, ...able, offer: withGpus("ab") },
    ];
    for (const { id } of hosts) scheduler.occupy(id);
    take("a", { job: { ...job, gpus: 3 } });
    take("b", { job: { ...job, partition: "other" } });
    take("c");
    await turn();
    assert.match(reasons["a"]!, /more than 2 .*Hint/);
    assert.match(reasons["b"]!, /allowed partitions are "p"\. Hint/);
    assert.match(reasons["c"]!, /^a free job slot/);
  });

  it("keeps a long-queued job while the only worker with GPUs restarts", async () => {
    hosts.push({ id: three, slots: 8, ...able, offer: withGpus("a") });
    expectsWorkerFor = true;
    const running = scheduler.occupy(three, 1);
    take("a", { job: { ...job, gpus: 1 } });
    await turn();
    clock.advance(3_600_000);
    await turn();
    const restarting = hosts.pop()!;
    running.free();
    await turn();
    clock.advance(20_000);
    await turn();
    assert.equal(reasons["a"], "a worker that can run it to come back");
    hosts.push(restarting);
    clock.advance(1000);
    await turn();
    assert.deepEqual(workers(), [three]);
  });

  it("waits 30 s for an absent worker that can enforce the limits", async () => {
    const limited = { ...job, cpuMillis: 500 };
    expectsWorkerFor = true;
    take("a", { job: limited });
    take("b", { job: limited });
    take("c");
    await turn();
    assert.deepEqual(names(), ["c"]);
    hosts.push({ id: three, slots: 1, ...able, limitsJobs: true });
    clock.advance(1000);
    await turn();
    assert.deepEqual(workers(), [one, three]);
    hosts.pop();
    clock.advance(1000);
    await turn();
    clock.advance(29_000);
    await turn();
    assert.deepEqual(names(), ["c", "a"]);
    clock.advance(1000);
    await turn();
    assert.deepEqual(names(), ["c", "a", "b"]);
  });

  it("times out after 30 s without workers, but not while they are busy", async () => {
    hosts = [{ id: one, slots: 0, ...able }];
    take("a");
    for (let i = 0; i < 60; i++) {
      clock.advance(1000);
      await turn();
    }
    assert.deepEqual(given, []);
    hosts = [];
    take("b");
    for (let i = 0; i < 30; i++) {
      assert.deepEqual(names(), []);
      clock.advance(1000);
      await turn();
    }
    assert.deepEqual(given, [
      { name: "a", slot: undefined },
      { name: "b", slot: undefined },
    ]);
  });
});
