import assert from "node:assert/strict";
import { silentLogger } from "../../../src/lib/logger.ts";
import { cpuLimit, defaultDataThreads } from "../../../src/lib/os/cpu-limit.ts";
import { ThreadPool, type ThreadPoolOptions } from "../../../src/lib/threads/pool.ts";
import { eventually } from "../../support/eventually.ts";
import type { Echo } from "./echo-thread.ts";

describe("a pool of threads", function () {
  this.timeout(120_000);
  let pool: ThreadPool<Echo>;
  let errors = 0;

  function open(options: Partial<ThreadPoolOptions> = {}): void {
    errors = 0;
    const logger = { ...silentLogger, error: () => errors++ };
    const module = "../test/lib/threads/echo-thread";
    const defaults = { module, maxThreads: 2, settings: () => ({}), functions: {}, logger };
    pool = new ThreadPool({ ...defaults, ...options });
  }

  afterEach(() => pool.close());

  it("grows with demand up to its limit, and ends only unused threads", async () => {
    open({ idleMs: 20 });
    assert.equal(pool.acquire(), undefined);
    const threads = await Promise.all([1, 2, 3, 4].map(() => pool.acquireForLong()));
    const [first, second, ...more] = new Set(threads);
    assert.deepEqual([first!.users, second!.users, more], [2, 2, []]);
    assert.deepEqual(
      [pool.acquire(1), pool.acquire(1)].map((each) => each === first),
      [true, true],
    );
    for (const each of [first, first, first, first, second]) each!.release();
    await eventually("the idle thread's end", async () => pool.threads.size === 1);
    assert.ok((await second!.call("id")) > 0);
  });

  it("passes errors on, and reports a crash", async () => {
    open();
    const thread = (await pool.acquireForLong())!;
    await assert.rejects(thread.call("fail"), {
      code: "Busy",
      outcome: "unknown",
      message: /late/,
    });
    thread.notify("fail");
    await thread.ended;
    await assert.rejects(thread.call("id"), { code: "Unavailable" });
    assert.deepEqual([errors, pool.threads.size], [1, 0]);
  });

  it("adds no listeners to the program's output", () => {
    const counts = () =>
      [process.stdout, process.stderr].map((each) => each.listenerCount("close"));
    const before = counts();
    open();
    pool.acquire();
    assert.deepEqual([pool.threads.size, counts()], [1, before]);
  });

  it("leaves the work to the caller if no thread can start", async () => {
    open({ module: "missing" });
    assert.equal(await pool.acquireForLong(), undefined);
    assert.equal(errors, 1);
  });
});

describe("the CPU limit", () => {
  const limitOf = (cgroup: string, type: string, files: Record<string, string>) => {
    const mountinfo = `30 20 0:26 / /cg rw - ${type}\n`;
    const all = { ...files, "/proc/self/cgroup": cgroup, "/proc/self/mountinfo": mountinfo };
    return cpuLimit((path) => all[path as keyof typeof all] ?? "", 64);
  };

  it("is the lowest quota of a cgroup and its ancestors", () => {
    const v2 = { "/cg/pod/cpu.max": "150000 100000\n", "/cg/pod/c/cpu.max": "max 100000\n" };
    assert.equal(limitOf("0::/pod/c\n", "cgroup2 cgroup2 rw", v2), 1.5);
    for (const [quota, cores] of [
      ["400000", 4],
      ["-1", 64],
    ] as const) {
      const v1 = { "/cg/cpu.cfs_quota_us": `${quota}\n`, "/cg/cpu.cfs_period_us": "100000\n" };
      assert.equal(limitOf("3:cpu,cpuacct:/\n", "cgroup cgroup rw,cpu,cpuacct", v1), cores);
    }
  });

  it("gives a small pod no data threads", () => {
    const withMemory = (cores: number) => defaultDataThreads(cores, 2 ** 32);
    assert.deepEqual([0.5, 2, 4, 64].map(withMemory), [0, 0, 2, 32]);
    assert.equal(defaultDataThreads(64, 100 * 2 ** 20), 4);
  });
});
