import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { setImmediate } from "node:timers/promises";
import { clientIdleMs, ClientPool } from "../../src/gateway/client-pool.ts";
import { silentLogger } from "../../src/lib/logger.ts";

function poolOfTwo() {
  const state = { nowMs: 0, closed: [] as string[] };
  const pool = new ClientPool({
    connect: async (token) => {
      assert.notEqual(token, "broken");
      return { close: async () => void state.closed.push(token) };
    },
    maxClients: 2,
    clock: { monotonicMs: () => state.nowMs++ },
    logger: silentLogger,
  });
  const touch = (token: string) => pool.use(token, async (client) => client);
  const borrow = (token: string) => void pool.use(token, () => once(new EventEmitter(), "never"));
  return { pool, state, touch, borrow };
}

describe("the gateway's client pool", () => {
  it("shares a token's client, and evicts the least recently used one", async () => {
    const { state, touch } = poolOfTwo();
    const first = await touch("a");
    await touch("b");
    assert.equal(await touch("a"), first);
    await touch("c");
    assert.deepEqual(state.closed, ["b"]);
  });

  it("never closes a borrowed client", async () => {
    const { pool, state, touch, borrow } = poolOfTwo();
    borrow("a");
    await touch("b");
    state.nowMs += clientIdleMs;
    pool.evictIdle();
    await setImmediate();
    assert.deepEqual(state.closed, ["b"]);
    borrow("c");
    await assert.rejects(touch("d"), { code: "Unavailable" });
    assert.deepEqual(state.closed, ["b"]);
  });

  it("forgets a client that could not be created", async () => {
    const { pool, touch } = poolOfTwo();
    await assert.rejects(touch("broken"));
    assert.equal(pool.size, 0);
  });
});
