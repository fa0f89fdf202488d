import assert from "node:assert/strict";
import { setImmediate as turn } from "node:timers/promises";
import type { MountId } from "../../../src/lib/ids.ts";
import { LoadGate } from "../../../src/worker/ufs-load/load-gate.ts";

describe("a load", () => {
  const mountId = 2 as MountId;
  let nowMs: number;
  let gate: LoadGate;
  let running: (() => void)[];
  let fetches: object[];

  beforeEach(() => {
    [nowMs, running] = [0, []];
    gate = new LoadGate(160, { monotonicMs: () => nowMs });
    fetches = Array.from({ length: 100 }, () => ({}));
  });

  const begin = (length: number) => {
    for (const fetch of fetches)
      void gate.load(fetch, { mountId, length }, () => new Promise((end) => running.push(end)));
  };
  /** Ends the fetches in flight, and returns how many have followed them. */
  async function next(): Promise<number> {
    await turn();
    for (const end of running.splice(0)) end();
    await turn();
    return running.length;
  }

  it("yields while a program reads, and for a moment longer", async () => {
    begin(10);
    assert.equal(await next(), 16);
    const read = Promise.withResolvers<undefined>();
    void gate.read(() => read.promise);
    assert.equal(await next(), 2);
    read.resolve(undefined);
    assert.equal(await next(), 2);
    nowMs += 1000;
    assert.equal(await next(), 16);
  });

  it("always advances, and starts the fetch that a reader needs at once", async () => {
    void gate.read(() => new Promise(() => undefined));
    begin(100);
    assert.equal(await next(), 1);
    gate.release(fetches[50]!, mountId);
    await turn();
    assert.equal(running.length, 2);
  });
});
