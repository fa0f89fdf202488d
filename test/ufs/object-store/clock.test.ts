import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { StoreClock } from "../../../src/ufs/object-store/clock.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { answerAsEmptyStore, emptyStores } from "../../support/servers/empty-stores.ts";

describe("the clock of an object store", function () {
  this.timeout(60_000);
  const hourMs = 3_600_000;
  let hours = 0;
  let refuses = false;
  const server = createServer((request, response) => {
    response.setHeader("date", new Date(Date.now() + hours * hourMs).toUTCString());
    if (!refuses) {
      answerAsEmptyStore(request, response);
      return;
    }
    response.writeHead(403, { "content-type": "application/xml" });
    response.end("<Error><Code>RequestTimeTooSkewed</Code></Error>");
  });
  before(() => once(server.listen(0, "127.0.0.1"), "listening"));
  after(() => server.close().closeAllConnections());

  for (const kind of ["s3", "azure", "gcs"] as const) {
    it(`is measured by each response of ${kind}, and named in a refusal`, async () => {
      const { port } = server.address() as AddressInfo;
      const [uri, options] = emptyStores[kind](`http://127.0.0.1:${port}`);
      const storeClock = new StoreClock();
      const ufs = await openUfs({ uri, options, readOnly: true, storeClock });
      const measured = () => storeClock.offsetMs && Math.round(storeClock.offsetMs / hourMs);
      refuses = false;
      for (hours of [1, -1, 0]) {
        await ufs.list("", { limit: 0 });
        assert.equal(measured(), hours || undefined);
      }
      [hours, refuses] = [-2, true];
      await assert.rejects(ufs.list("", { limit: 0 }), {
        message: /the store's clock is 2 h behind this host's/,
        ...(kind === "s3" && { code: "Unavailable" }),
      });
      assert.equal(measured(), -2);
      await ufs.close();
    });
  }

  it("is not judged by a cached response", () => {
    const clock = new StoreClock();
    clock.measure()({ date: new Date(0).toUTCString(), age: "60" });
    assert.equal(clock.offsetMs, undefined);
  });
});
