/** Spark SQL on a real Hive metastore, configured by the commands of docs/guides/hadoop.md. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { withTempDir } from "../../support/temp-dir.ts";
import { installSpark } from "./setup.ts";

const timeoutMs = 840_000;

describe("Hive [needs: maven] [needs: venv] [needs: s3] [needs: programs] [needs: netns]", function () {
  this.timeout(timeoutMs);

  it("reads and changes a partitioned table that was made before Weir existed", () =>
    withTempDir(async (directory) => {
      const env = { ...(await installSpark(directory)), WEIR_TEST_S3: "" };
      const program = ["--import=tsx", join(import.meta.dirname, "existing-table.ts"), directory];
      const args = ["scripts/in-namespaces.sh", process.execPath, ...program];
      const options = { env, stdio: "inherit", timeout: timeoutMs, killSignal: "SIGKILL" } as const;
      assert.deepEqual(await once(spawn("sh", args, options), "exit"), [0, null]);
    }));
});
