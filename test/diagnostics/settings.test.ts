import assert from "node:assert/strict";
import { settingsOf } from "../../src/diagnostics/settings.ts";
import { configSchema } from "../../src/lib/config/config.ts";

describe("The effective configuration", () => {
  it("hides tokens, UFS credentials and engine credentials", () => {
    const engines = [
      { kind: "slurm", options: ["--export=KEY=hunter2"] },
      { kind: "dask", scheduler: "tcp://me:hunter2@host:1" },
    ];
    for (const engine of engines) {
      const config = configSchema.parse({
        security: { token: "hunter2" },
        master: { rootOptions: { accessKey: "hunter2", unknown: "hunter2", region: "north" } },
        worker: { engine },
      });
      const shown = JSON.stringify(settingsOf(config));
      assert.doesNotMatch(shown, /hunter2/);
      assert.match(shown, /north/);
    }
  });

  it("marks the settings that differ from their defaults", () => {
    const settings = settingsOf(configSchema.parse({ worker: { nats: { port: 5 } } }));
    assert.deepEqual(
      settings.filter(({ isDefault }) => !isDefault),
      [{ key: "worker.nats.port", json: "5", isDefault: false }],
    );
  });
});
