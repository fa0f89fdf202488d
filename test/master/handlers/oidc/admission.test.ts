import assert from "node:assert/strict";
import { systemClock } from "../../../../src/lib/clock.ts";
import { LoginAdmission } from "../../../../src/master/handlers/oidc/admission.ts";

describe("LoginAdmission", () => {
  it("limits the rate of each host and of all, and does not count refusals", async () => {
    let nowMs = 0;
    const admission = new LoginAdmission({ ...systemClock, monotonicMs: () => nowMs });
    async function flood(peerOf: (i: number) => string) {
      let admitted = 0;
      for (let i = 0; i < 200; i++) {
        await admission.run(peerOf(i), async () => admitted++).catch(() => undefined);
      }
      return admitted;
    }
    assert.equal(await flood((i) => `10.0.0.1:${i}`), 20);
    assert.equal(await flood((i) => `10.0.1.${i}:1`), 60);
    nowMs += 1000;
    assert.equal(await flood((i) => `10.0.0.1:${i}`), 5);
  });
});
