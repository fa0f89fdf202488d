import assert from "node:assert/strict";
import { Reservations } from "../../../src/client/commit/reservations.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("the token of a reservation", () => {
  it("is renewed ahead while in use, and awaited only after a pause", async () => {
    const clock = new ManualClock();
    let issued = 0;
    const masters = { call: async () => ({ token: ++issued }) };
    const session = {
      current: 1,
      ensure: async () => 1,
      execute: async () => ({ inode: 10, writeId: 1 }),
      whenExpired: () => undefined,
    };
    const reservations = new Reservations({ masters, session, clock } as never);
    const { writeId } = await reservations.take();
    const seen = [];
    for (const ms of [0, 1300, 400, 5000]) {
      clock.advance(ms);
      seen.push(`${JSON.stringify(await reservations.token(writeId))} of ${issued}`);
    }
    assert.deepEqual(seen, ["1 of 1", "1 of 2", "2 of 2", "3 of 3"]);
  });
});
