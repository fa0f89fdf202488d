/** Runs schemathesis over the whole OpenAPI document. See `run.ts` for the settings. */
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { withTempDir } from "../../support/temp-dir.ts";

const here = resolve("test/gateway/schemathesis");
const timeoutMs = 600_000;

/** Installs the pinned packages on first use, and returns their Python interpreter. */
function installSchemathesis(): string {
  const requirements = join(here, "requirements.txt");
  const hash = createHash("sha256").update(readFileSync(requirements)).digest("hex");
  const venv = resolve("node_modules/.cache", `schemathesis-${hash.slice(0, 12)}`);
  const python = join(venv, "bin/python");
  if (!existsSync(join(venv, "complete"))) {
    execFileSync("python3", ["-m", "venv", "--clear", venv]);
    const install = ["-m", "pip", "install", "--quiet", "--only-binary=:all:", "-r", requirements];
    execFileSync(python, install, { timeout: timeoutMs });
    writeFileSync(join(venv, "complete"), "");
  }
  return python;
}

describe("The REST API under generated requests [needs: netns] [needs: venv]", function () {
  this.timeout(2 * timeoutMs);

  it("gives no server error, and no response that violates its schema", () =>
    withTempDir(async (directory) => {
      const isolation = ["--net", "--pid", "--mount-proc", "--kill-child"];
      const program = [process.execPath, "--import=tsx", join(here, "run.ts")];
      const { status } = spawnSync(
        "unshare",
        [...isolation, ...program, installSchemathesis(), directory],
        { stdio: "inherit", timeout: timeoutMs, killSignal: "SIGKILL" },
      );
      assert.equal(status, 0, "schemathesis failed; its report is above");
    }));
});
