import assert from "node:assert/strict";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LogStore } from "../../../src/worker/jobs/log-store.ts";

describe("Job logs during an outage of the UFS", () => {
  it("cause one warning together, and stay readable", async () => {
    let warnings = 0;
    const down = () => Promise.reject(new WeirError("Unavailable", "Cannot write: it is down"));
    const store = new LogStore(down, { ...silentLogger, warn: () => (warnings += 1) });
    // A closed store makes one attempt for each log.
    store.close();
    for (const path of ["a", "b", "c"]) {
      await store.record(path, async (log) => log.write("stdout", Buffer.from("text\n")));
    }
    assert.equal(warnings, 1);
    await store.read("a", undefined, new AbortController().signal);
  });
});
