import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { pathToFileURL } from "node:url";
import { types } from "node:util";
import { systemClock } from "../../../src/lib/clock.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import { type GuardedUfs, guardUfs } from "../../../src/ufs/resilience/guarded.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem, WriteOptions } from "../../../src/ufs/types.ts";
import { chunksOf, describeUfsContract, put, readWhole } from "../../contract/ufs.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";
import { eventually } from "../../support/eventually.ts";
import { StubbornStore } from "../../support/stubborn-store.ts";

const limits = { callMs: 10_000, stepMs: 30_000, watchMs: 30_000, inFlight: 4 };

describe("a guarded UFS", () => {
  const made: string[] = [];
  const openFresh = async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-guard-"));
    made.push(directory);
    return openUfs({ uri: pathToFileURL(directory).href, readOnly: false, options: {} });
  };
  after(async () => {
    for (const directory of made) await rm(directory, { recursive: true, force: true });
  });

  describe("UFS contract", () => {
    describeUfsContract({
      open: async () => {
        const ufs = await openFresh();
        const open = () => Promise.resolve(ufs);
        const { uri, readOnly } = ufs;
        return guardUfs({ uri, readOnly, open, clock: systemClock, limits });
      },
    });
  });

  it("retains nothing in a signal that outlives its calls", async () => {
    const ufs = await openFresh();
    const open = () => Promise.resolve(ufs);
    const guarded = guardUfs({
      uri: ufs.uri,
      readOnly: false,
      open,
      clock: systemClock,
      limits,
    });
    await put(guarded, "f", "content");
    const { signal } = new AbortController();
    for (const buffered of [true, false]) {
      for await (const chunk of guarded.read("f", { offset: 0, length: 7, signal, buffered })) {
        assert.equal(chunk.length, 7);
      }
    }
    await guarded.write("g", Readable.from([Buffer.from("g")]), { size: 1, signal });
    await guarded.close();
    await turn();
    assert.deepEqual(getEventListeners(signal, "abort"), []);
    // `AbortSignal.any` keeps a set of derived signals in a hidden property.
    const hidden = Reflect.ownKeys(signal).map((key): unknown => Reflect.get(signal, key));
    assert.equal(hidden.filter(types.isSet).length, 0);
  });

  describe("that does not respond", () => {
    let clock: ManualClock;
    let stubborn: StubbornStore;
    let guarded: GuardedUfs;
    let opened: number;

    beforeEach(async () => {
      clock = new ManualClock();
      stubborn = new StubbornStore(await openFresh());
      opened = 0;
      guarded = guardUfs({
        uri: "file:///store",
        readOnly: false,
        clock,
        limits,
        open: () => {
          opened++;
          return Promise.resolve(stubborn.ufs);
        },
      });
      await put(guarded, "f", "content");
    });
    afterEach(async () => {
      stubborn.recover();
      await guarded.close();
    });

    /** Advances the clock by `ms` and returns the promise's error. */
    const failureAfter = async (ms: number, promise: Promise<unknown>): Promise<WeirError> => {
      const failed = promise.then(
        () => assert.fail("it was answered"),
        (thrown: unknown) => thrown,
      );
      await reached();
      clock.advance(ms);
      const thrown = await failed;
      assert(thrown instanceof WeirError, String(thrown));
      return thrown;
    };
    /** Waits until the call has reached the UFS. */
    const reached = () =>
      eventually("the calls to be at the store", async () => {
        await turn();
        return stubborn.mood !== "silent" || stubborn.inFlight > 0;
      });
    const makeUnhealthy = async () => {
      stubborn.mood = "silent";
      for (let i = 0; i < 3; i++) {
        const error = await failureAfter(limits.callMs, guarded.stat("f"));
        assert.equal(error.code, "DeadlineExceeded");
      }
    };

    it("times out every kind of call with an error naming the UFS and the path", async () => {
      const calls: [() => Promise<unknown>, number, RegExp][] = [
        [() => guarded.list("", { limit: 1 }), limits.callMs, /list ""/],
        [() => guarded.stat("f"), limits.callMs, /stat "f"/],
        [() => readWhole(guarded, "f"), limits.stepMs, /read "f"/],
        [() => put(guarded, "g", "x"), limits.stepMs, /write "g"/],
        [() => guarded.mkdir("d"), limits.callMs, /make directory "d"/],
        [() => guarded.symlink("l", "f"), limits.callMs, /make symbolic link "l"/],
        [() => guarded.setAttributes("f", { mode: 0o600 }), limits.callMs, /attributes of "f"/],
        [() => guarded.forgetReplaced("f", "x"), limits.callMs, /previous version of "f"/],
      ];
      for (const [call, limitMs, what] of calls) {
        stubborn.mood = "silent";
        const error = await failureAfter(limitMs, call());
        assert.equal(error.code, "DeadlineExceeded", String(what));
        assert.match(error.message, /^Cannot .* in file:\/\/\/store: the UFS did not respond/);
        assert.match(error.message, what);
        stubborn.recover();
        await guarded.stat("f");
      }
    });

    it("lets a listing continue while it makes progress", async () => {
      let tell: (() => void) | undefined;
      let finish: (() => void) | undefined;
      const slow = guardUfs({
        uri: "file:///store",
        readOnly: false,
        clock,
        limits,
        open: () =>
          Promise.resolve({
            ...stubborn.ufs,
            list: (_path, { onProgress }) =>
              new Promise((resolve) => {
                tell = onProgress;
                finish = () => resolve({ entries: [], last: true });
              }),
          } satisfies UnderFileSystem),
      });
      const listing = slow.list("", { limit: 1 });
      await eventually("the call to be at the store", () => tell !== undefined);
      for (let i = 0; i < 10; i++) {
        clock.advance(limits.callMs - 1);
        tell?.();
      }
      finish?.();
      assert.deepEqual(await listing, { entries: [], last: true });
      const error = await failureAfter(limits.callMs, slow.list("", { limit: 1 }));
      assert.equal(error.code, "DeadlineExceeded");
    });

    it("fails fast after three consecutive failures, reporting the cause and duration", async () => {
      await makeUnhealthy();
      const before = stubborn.calls.length;
      clock.advance(1000);
      for (const call of [
        () => guarded.list("", { limit: 1 }),
        () => readWhole(guarded, "f"),
        () => put(guarded, "g", "x"),
        () => guarded.delete("f", { of: "file" }),
        () => guarded.mkdir("d"),
      ]) {
        await assert.rejects(call(), (thrown) => {
          assert(hasCode(thrown, "Unavailable"));
          assert.match(thrown.message, /not responded for 1 s \(Cannot stat "f".*within 10 s\)/);
          return true;
        });
      }
      assert.equal(stubborn.calls.length, before, "none of them reached the store");
      assert.equal(guarded.health.unhealthy?.forMs, 1000);
    });

    it("recovers by itself when a probe is answered, and has one probe in flight at most", async () => {
      await makeUnhealthy();
      const before = stubborn.inFlight;
      clock.advance(60_000);
      await turn();
      clock.advance(5000);
      await turn();
      assert.equal(stubborn.inFlight, before + 1);
      stubborn.recover();
      await eventually("the store to count as healthy", () => {
        clock.advance(5000);
        return guarded.health.unhealthy === undefined;
      });
      assert.equal((await readWhole(guarded, "f")).toString(), "content");
    });

    it("treats a rejection as a response and resets the failure count", async () => {
      for (let round = 0; round < 3; round++) {
        stubborn.mood = "away";
        await assert.rejects(guarded.stat("f"));
        await assert.rejects(guarded.stat("f"));
        stubborn.mood = "well";
        await assert.rejects(guarded.list("nothing", { limit: 1 }), (e) => hasCode(e, "NotFound"));
      }
      assert.equal(guarded.health.unhealthy, undefined);
    });

    it("queues calls over the concurrency limit and fails them as busy after a timeout", async () => {
      stubborn.mood = "silent";
      const calls = Array.from({ length: 10 }, () => guarded.stat("f").catch((e: unknown) => e));
      await reached();
      await turn();
      assert.equal(stubborn.inFlight, limits.inFlight);
      stubborn.recover();
      const stats = await Promise.all(calls);
      assert(stats.every((each) => !(each instanceof Error)));
      assert.equal(stubborn.inFlight, 0);
    });

    it("repeats throttled reads and lookups, with fewer in flight until they succeed", async () => {
      stubborn.mood = "busy";
      stubborn.calls.length = 0;
      const reads = [readWhole(guarded, "f"), readWhole(guarded, "f", { buffered: true })];
      const all = Promise.all([
        ...reads.map(async (each) => String(await each)),
        guarded.stat("f"),
      ]);
      all.catch(() => undefined);
      await eventually("all to be throttled", () => stubborn.calls.length === 3);
      await turn();
      stubborn.mood = "silent";
      clock.advance(1000);
      await reached();
      await turn();
      assert.equal(stubborn.inFlight, 1);
      stubborn.recover();
      assert.deepEqual((await all).slice(0, 2), ["content", "content"]);

      stubborn.mood = "silent";
      const later = Array.from({ length: 9 }, () => guarded.stat("f"));
      await eventually("the full limit", () => stubborn.inFlight === limits.inFlight);
      stubborn.recover();
      await Promise.all(later);
    });

    it("fails a call that stays throttled, but still counts the UFS as healthy", async () => {
      stubborn.mood = "busy";
      let error: unknown;
      guarded.stat("f").catch((thrown: unknown) => (error = thrown));
      await eventually("the call to fail", () => {
        clock.advance(5000);
        return error !== undefined;
      });
      assert(hasCode(error, "Busy"));
      assert.equal(guarded.health.unhealthy, undefined);
    });

    it("counts abandoned calls that still hang", async () => {
      stubborn.mood = "silent";
      const all = Array.from({ length: 4 }, () => guarded.stat("f").catch((e: unknown) => e));
      await eventually("all to be there", async () => {
        await turn();
        return stubborn.inFlight === 4;
      });
      clock.advance(limits.callMs);
      await Promise.all(all);
      stubborn.mood = "well";
      assert.equal(stubborn.inFlight, 4);
      guarded.health.recordResponse();
      const { length } = stubborn.calls;
      const waiting = guarded.stat("f");
      await turn();
      assert.equal(stubborn.calls.length, length, "one more was let in");
      stubborn.recover();
      assert.equal((await waiting)?.size, 7);
    });

    it("does not count the time that a write waits for its input", async () => {
      let go: () => void = () => undefined;
      const slow = async function* () {
        yield Buffer.from("12");
        await new Promise<void>((resolve) => {
          go = resolve;
        });
        yield Buffer.from("34");
      };
      const written = guarded.write("slow", slow(), { size: 4 });
      written.catch(() => undefined);
      await eventually("the source to be asked twice", () => go.length === 1);
      clock.advance(10 * limits.stepMs);
      go();
      await written;
      assert.equal((await readWhole(guarded, "slow")).toString(), "1234");
    });

    it("is closed after unmounting, but not during a read", async () => {
      let closed = 0;
      const { ufs } = stubborn;
      const close = () => {
        closed++;
        return Promise.resolve();
      };
      const open = async () => Object.assign(Object.create(ufs) as UnderFileSystem, { close });
      const former = guardUfs({ uri: ufs.uri, readOnly: false, open, clock, limits });
      const reading = former.read("f", { offset: 0, length: 7 })[Symbol.asyncIterator]();
      assert.equal((await reading.next()).done, false);
      former.retire();
      await turn();
      assert.equal(closed, 0);
      await reading.return!();
      await eventually("it to be closed", async () => closed === 1);
      assert.equal((await former.stat("f"))?.kind, "file");
      await eventually("it to be closed again", async () => closed === 2);
    });

    it("does not count the time in which a write waits for others of this process", async () => {
      let go: () => void = () => assert.fail("nobody waits");
      const waiting = new Promise<void>((resolve) => {
        go = resolve;
      });
      const store = {
        write: async (_: string, __: unknown, { untimed }: WriteOptions) => {
          await untimed!(waiting);
          return "written";
        },
        close: () => Promise.resolve(),
      };
      const open = () => Promise.resolve(store as unknown as UnderFileSystem);
      const full = guardUfs({ uri: "s3://b", readOnly: false, open, clock, limits });
      const written = full.write("f", chunksOf("1"), { size: 1 });
      written.catch(() => undefined);
      await reached();
      clock.advance(10 * limits.stepMs);
      go();
      assert.equal(await written, "written");
      await full.close();
    });

    it("fails a waiting write when other calls find the UFS unavailable", async () => {
      const away = () => Promise.reject(new WeirError("Unavailable", "Cannot reach the store"));
      const write = (_: string, __: unknown, { untimed }: WriteOptions) =>
        untimed!(new Promise<never>(() => undefined));
      const ufs = { write, stat: away } as unknown as UnderFileSystem;
      const open = () => Promise.resolve(ufs);
      const of = guardUfs({ uri: "s3://b", readOnly: false, open, clock, limits });
      const written = of.write("f", chunksOf("1"), { size: 1 });
      written.catch(() => undefined);
      for (let i = 0; i < 3; i++) await assert.rejects(of.stat("f"));
      await assert.rejects(written, (thrown) => hasCode(thrown, "Unavailable"));
      of.health.close();
    });

    it("does not blame the UFS for a failing source or a reader that cancels", async () => {
      const failing = async function* (): AsyncIterable<Uint8Array> {
        yield* chunksOf("1");
        throw new WeirError("Unavailable", "Cannot read the source: it is away");
      };
      for (let i = 0; i < 5; i++) {
        await assert.rejects(guarded.write("g", failing(), { size: 4 }));
        const signal = AbortSignal.abort(new WeirError("Cancelled", "Cannot wait: it is over"));
        await assert.rejects(guarded.list("", { limit: 1, signal }));
      }
      assert.equal(guarded.health.unhealthy, undefined);
    });

    it("probes the UFS during a tree move or removal, and aborts if it is unresponsive", async () => {
      stubborn.mood = "silent";
      const removing = guarded.delete("f", { of: "file" });
      removing.catch(() => undefined);
      await reached();
      clock.advance(limits.watchMs);
      await eventually("the probe to be there", async () => {
        await turn();
        return stubborn.calls.at(-1) === "list";
      });
      clock.advance(limits.callMs);
      await assert.rejects(removing, (thrown) => hasCode(thrown, "DeadlineExceeded"));
    });

    it("does not time out a removal while the UFS responds [slow]", async () => {
      stubborn.mood = "silent";
      const removing = guarded.delete("f", { of: "file" });
      await reached();
      stubborn.mood = "well";
      for (let i = 0; i < 3; i++) {
        const { length } = stubborn.calls;
        await eventually("a probe to be answered", async () => {
          clock.advance(2000);
          await turn();
          return stubborn.calls.length > length;
        });
      }
      stubborn.recover();
      await removing;
      assert.equal(await guarded.stat("f"), undefined);
    });

    it("stops probing when a removal ends during a probe", async () => {
      const answers = new Map<string, (answer: unknown) => void>();
      const slow = (call: string) => () =>
        new Promise((resolve) => {
          answers.set(call, resolve);
        });
      const ufs = { delete: slow("delete"), list: slow("list") } as unknown as UnderFileSystem;
      const open = () => Promise.resolve(ufs);
      const of = guardUfs({ uri: "file:///slow", readOnly: false, open, clock, limits });
      const before = clock.waiting;
      const removing = of.delete("f", { of: "file" });
      await turn();
      clock.advance(limits.watchMs);
      await turn();
      answers.get("delete")!({ movedToUnlinkedPath: false });
      await removing;
      answers.get("list")!({});
      await turn();
      assert.equal(clock.waiting, before);
    });

    it("opens the UFS once on first use, and retries after a failure", async () => {
      assert.equal(opened, 1);
      await Promise.all([guarded.stat("f"), guarded.stat("f")]);
      assert.equal(opened, 1);
      let fails = true;
      const late = guardUfs({
        uri: "file:///store",
        readOnly: false,
        clock,
        limits,
        open: () =>
          fails
            ? Promise.reject(new WeirError("NotFound", "Cannot use it: there is nothing"))
            : Promise.resolve(stubborn.ufs),
      });
      await assert.rejects(late.stat("f"), (e) => hasCode(e, "NotFound"));
      fails = false;
      assert.equal((await late.stat("f"))?.size, 7);
    });
  });
});
