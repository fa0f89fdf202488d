import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { weirJson } from "../integration/support/weir-command.ts";
import { DashboardFixture } from "./fixture.ts";
import { inspect } from "./inspect.ts";

describe("The dashboard's cached percentage [needs: browser]", function () {
  this.timeout(300_000);
  const ui = new DashboardFixture();

  it("is a bound until the user has the directories below listed", async () => {
    mkdirSync(ui.inUfs("data/rest"), { recursive: true });
    writeFileSync(ui.inUfs("data/first"), Buffer.alloc(2 ** 20));
    writeFileSync(ui.inUfs("data/rest/second"), Buffer.alloc(3 * 2 ** 20));
    await weirJson(ui.cluster.configPath, "fs", "load", "/data/first");
    await ui.tab.visit("/files?path=/data");
    await ui.see(".inspector", /at most 100%: 1 MiB of at least 1 MiB.*1 directory that Weir/);
    assert.deepEqual(await inspect(ui.page, "cached-percentage"), []);
    await ui.press("List them");
    await ui.see(".inspector", "Cached percentage25%: 1 MiB of 4 MiB");
  });
});
