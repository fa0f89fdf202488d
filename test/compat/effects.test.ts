/** Tests that commands keep their effect at every cluster version that this build supports. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { command } from "../../src/rpc/protocol/commands.ts";
import { readLogs, replay } from "./recorded-log.ts";
import { fixturesOf, supportedVersions } from "./releases.ts";

const hint =
  "Masters of different releases would diverge. Hint: keep the old effect unless " +
  'context.clusterVersion has the new format; if that format is unreleased, run "npm run fixtures". ' +
  "See docs/internals/versions.md";

for (const version of supportedVersions) {
  describe(`the logs recorded at cluster version ${version}`, () => {
    it("replay to the same state hashes and results, and cover every command", function () {
      this.timeout(300_000);
      const done = new Set(["refuseCommand"]);
      for (const { title, entries, outcomes } of readLogs(join(fixturesOf(version), "logs.br"))) {
        let index = 0;
        for (const { outcome, commands } of replay(entries)) {
          if (outcome !== outcomes[index++]) {
            const shown = commands.map(([kind, result]) => `${kind}: ${result}`).join(", ");
            assert.fail(`Entry ${index} (${shown}) of "${title}" has another effect. ${hint}`);
          }
          for (const [kind, result] of commands) if (result === "ok") done.add(kind);
        }
      }
      if (version < formatVersion) return;
      const missing = Object.keys(command.layout[1] as object).filter((kind) => !done.has(kind));
      assert.deepEqual(missing, [], "a new command needs a new format, and recorded logs");
    });
  });
}
