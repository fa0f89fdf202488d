import assert from "node:assert/strict";
import { maxStreamsPerUser, UserStreams } from "../../../src/blocks/flow-control/user-streams.ts";

describe("UserStreams", () => {
  it("refuses only the user who has too many streams, until they end", async () => {
    const streams = new UserStreams();
    const run = (user: string) => streams.run(user, () => new Promise((end) => setImmediate(end)));
    const open = Array.from({ length: maxStreamsPerUser }, () => run("ann"));
    await Promise.all([assert.rejects(run("ann"), { code: "Busy" }), run("bob"), ...open]);
    await run("ann");
  });
});
