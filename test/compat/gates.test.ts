/** Tests that a leader keeps additions out of the log while older masters may have to read it. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { formatVersion } from "../../src/lib/codec/format-version.ts";

describe("a leader", () => {
  it("proposes a new command or field only from the cluster version that adds it", () => {
    const args = ["--import", "tsx", join(import.meta.dirname, "gated-commands.ts")];
    const previous = formatVersion - 1;
    const refusal =
      `Cannot accept a command that needs cluster version ${formatVersion}: the cluster is at version ${previous}. ` +
      "Hint: complete the upgrade with weir cluster upgrade finalize";
    assert.deepEqual(JSON.parse(execFileSync(process.execPath, args, { encoding: "utf8" })), {
      [`old at ${previous}`]: "proposed",
      [`newField at ${previous}`]: refusal,
      [`newCommand at ${previous}`]: refusal,
      [`old at ${formatVersion}`]: "proposed",
      [`newField at ${formatVersion}`]: "proposed",
      [`newCommand at ${formatVersion}`]: "proposed",
    });
  });
});
