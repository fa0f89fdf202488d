import assert from "node:assert/strict";
import { Retries } from "../../../src/ufs/resilience/retries.ts";

describe("retry delays", () => {
  /** Returns all delays in milliseconds until the retries are exhausted. */
  async function pauses(errorType: string, random: () => number, retryAfterHint?: Date) {
    const retries = new Retries(random);
    const found: number[] = [];
    for (let token = await retries.acquireInitialRetryToken(); ;) {
      const hint = retryAfterHint === undefined ? {} : { retryAfterHint };
      try {
        token = await retries.refreshRetryTokenForRetry(token, { errorType, ...hint });
      } catch {
        return found;
      }
      found.push(token.getRetryDelay());
    }
  }

  it("grow with jitter and end before the call's deadline", async () => {
    for (const kind of ["TRANSIENT", "THROTTLING"]) {
      const [short, long] = [await pauses(kind, () => 0), await pauses(kind, () => 0.999)];
      assert.ok(short.length >= 4 && long.length >= 3, `${kind}: ${String(long)}`);
      assert.ok(short[0]! < long[0]! && short[1]! > short[0]!);
      for (const all of [short, long]) assert.ok(all.reduce((a, b) => a + b) < 9000);
    }
    assert.ok(
      (await pauses("THROTTLING", () => 0))[0]! > (await pauses("TRANSIENT", () => 0.9))[0]!,
    );
  });

  it("outlast five seconds of throttling, whatever the jitter", async () => {
    for (const random of [0, 0.25, 0.5, 0.75, 0.999]) {
      const all = await pauses("THROTTLING", () => random);
      assert.ok(all.reduce((a, b) => a + b) > 5000, String(all));
    }
  });

  it("follow the server's Retry-After unless it is too long", async () => {
    const [first = 0] = await pauses("THROTTLING", () => 0, new Date(Date.now() + 3000));
    assert.ok(first > 2000 && first <= 3000, String(first));
    assert.deepEqual(await pauses("THROTTLING", () => 0, new Date(Date.now() + 60_000)), []);
  });

  it("allow only one retry after a timeout", async () => {
    const retries = new Retries(() => 0);
    const silent = { errorType: "TRANSIENT", error: { name: "TimeoutError" } };
    const first = await retries.acquireInitialRetryToken();
    const second = await retries.refreshRetryTokenForRetry(first, silent);
    await assert.rejects(retries.refreshRetryTokenForRetry(second, silent));
  });

  it("keep retrying after dropped connections, which the SDK also calls timeouts", async () => {
    const retries = new Retries(() => 0);
    const reset = { errorType: "TRANSIENT", error: { name: "TimeoutError", code: "ECONNRESET" } };
    let token = await retries.acquireInitialRetryToken();
    for (let i = 0; i < 5; i++) token = await retries.refreshRetryTokenForRetry(token, reset);
    assert.equal(token.getRetryCount(), 5);
  });

  it("allow no retry after a permanent error", async () => {
    assert.deepEqual(await pauses("CLIENT_ERROR", () => 0), []);
  });
});
