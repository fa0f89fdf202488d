/** This build starts on what the old builds have really stored, and shows all of it. */
import assert from "node:assert/strict";
import { cp, readFile, rm, writeFile } from "node:fs/promises";
import { basename } from "node:path";
import { freePorts } from "../../../src/cli/start/ports.ts";
import { statusOf } from "../../../src/client/monitoring/cluster-view.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { loadCredentials } from "../../../src/security/tls/credentials.ts";
import { ensureCredentials } from "../../../src/security/tls/authority.ts";
import { eventually } from "../../support/eventually.ts";
import { ControlledProcess, programOf } from "../../support/local-cluster.ts";
import { oldFormats, withSample } from "./samples.ts";
import { assertCarriesOn, assertShows, restore } from "./scenario.ts";

for (const format of oldFormats) {
  describe(`a cluster of format ${format}`, function () {
    this.timeout(300_000);

    it("opens whole with weir start [needs: fuse] [needs: root]", () =>
      withSample(format, async (home, observed) => {
        // The user has removed this setting, which no longer exists, from their own file.
        const saved = await readFile(home.at(".weir/weir.yaml"), "utf8");
        await writeFile(
          home.at(".weir/weir.yaml"),
          saved.replace("master:", "$&\n  heartbeatTicks: 2"),
        );
        await home.start();
        await assertShows(home, observed);
        await assertCarriesOn(home, observed);
      }));

    it("opens whole from its backup [needs: fuse] [needs: root]", () =>
      withSample(format, async (home, observed) => {
        await ensureCredentials(home.at(".weir/certs"), "weir");
        await restore(home);
        await home.start();
        await assertShows(home, observed);
        await assertCarriesOn(home, observed);
      }));
  });
}

describe("masters of an old format on separate hosts", function () {
  this.timeout(300_000);

  it("take the most advanced state, also one that has unapplied entries [needs: root]", () =>
    withSample(16, async (home) => {
      const [, behind, unapplied] = home.masters as [string, string, string];
      await rm(behind, { recursive: true });
      await cp(home.at("earlier/master-2"), behind, { recursive: true });
      await rm(`${unapplied}/state`, { recursive: true });
      await cp(home.at("earlier/master-3/state"), `${unapplied}/state`, { recursive: true });
      const ports = await freePorts(6);
      const certsDir = home.at(".weir/certs");
      const addresses = home.masters.map((each, i) => {
        return {
          name: basename(each),
          host: "127.0.0.1",
          rpcPort: ports[i],
          raftPort: ports[i + 3],
        };
      });
      const config = { masters: addresses, security: { certsDir }, metrics: { masterPort: 0 } };
      await writeFile(home.at(".weir/weir.yaml"), JSON.stringify(config));
      await ensureCredentials(certsDir, "weir");
      const flags = ["--config", home.at(".weir/weir.yaml")];
      const masters = home.masters.map(
        (dataDir) =>
          new ControlledProcess({
            name: basename(dataDir),
            command: process.execPath,
            args: [...programOf("master"), ...flags, "--name", basename(dataDir)],
            logPath: `${dataDir}.log`,
            environment: { WEIR_MASTER_DATA_DIR: dataDir },
          }),
      );
      const [first, second, third] = masters;
      try {
        third!.start();
        assert.notEqual(await third!.gone(), 0);
        assert.match(await third!.log(), /only the old build can apply.*already converted/);

        for (const each of [first!, second!]) each.start();
        assert.match(await home.weir("user ls", ...flags), /reader/);
        third!.start();
        const credentials = loadCredentials(loadConfig({ flags: config }), "admin");
        const hashOf = async ({ host, rpcPort }: (typeof addresses)[number]) =>
          (await statusOf({ host, port: rpcPort!, credentials }, 2000))!.stateHash;
        const areEqual = async () => new Set(await Promise.all(addresses.map(hashOf))).size === 1;
        await eventually("equal states on three masters", areEqual, 60_000);
        await first!.kill();
        assert.match(await home.weir("user ls", ...flags), /reader/);
      } finally {
        await Promise.all(masters.map((each) => each.kill()));
      }
    }));
});
