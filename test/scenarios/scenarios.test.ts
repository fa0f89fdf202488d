/**
 * Runs the shell scripts of this folder. Each one starts its own cluster with default settings and
 * uses it as a new user would. It exits with 0 if Weir behaved correctly, 1 if it did not, and 2 if
 * the set-up failed. The second line of a script is the title of its test.
 */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { s3Server } from "../support/servers/s3-server.ts";
import { withTempDir } from "../support/temp-dir.ts";

const repository = join(import.meta.dirname, "../..");
const scriptTimeoutMs = 240_000;

describe("ordinary use [needs: root] [needs: fuse] [needs: programs]", function () {
  this.timeout(scriptTimeoutMs + 120_000);
  before(() => execFileSync("sh", [join(repository, "scripts/build.sh"), "programs"]));

  for (const name of readdirSync(import.meta.dirname).sort()) {
    if (!name.endsWith(".sh") || name === "lib.sh") continue;
    const script = join(import.meta.dirname, name);
    const claim = readFileSync(script, "utf8").split("\n")[1]!.slice(2);
    const needsS3 = name.startsWith("s3-");
    it(`${name}: ${claim}${needsS3 ? " [needs: s3]" : ""}`, async () => {
      await runScript(script, needsS3 ? await s3Environment() : {});
    });
  }
});

async function s3Environment(): Promise<NodeJS.ProcessEnv> {
  const { endpoint, accessKey, secretKey } = await s3Server();
  return {
    AWS_ENDPOINT_URL: endpoint,
    AWS_ACCESS_KEY_ID: accessKey,
    AWS_SECRET_ACCESS_KEY: secretKey,
  };
}

function runScript(script: string, environment: NodeJS.ProcessEnv): Promise<void> {
  return withTempDir(async (bin) => {
    symlinkSync(join(repository, "dist/programs/cli/main.js"), join(bin, "weir"));
    const child = spawn("bash", [script], {
      env: { ...process.env, ...environment, PATH: `${bin}:${process.env["PATH"] ?? ""}` },
      stdio: ["ignore", "pipe", "pipe"],
      timeout: scriptTimeoutMs,
    });
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (chunk: Buffer) => (output += chunk.toString()));
    }
    const [status] = (await once(child, "close")) as [number | null];
    assert.equal(status, 0, output);
  });
}
