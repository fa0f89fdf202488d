/**
 * Runs shell scripts that use a cluster with default settings as a new user would. A script exits
 * with 0 if Weir behaved correctly, 1 if it did not, and 2 if the set-up failed. Its second line is
 * the title of its test. Run by hand, every script starts a cluster of its own.
 */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { s3Server } from "../support/servers/s3-server.ts";

const repository = join(import.meta.dirname, "../..");
const library = join(import.meta.dirname, "lib.sh");
const scriptTimeoutMs = 240_000;

/**
 * Adds a test to `suite` for each script in `folder` that is named `s3-*`, or for each other one.
 * A whole folder in one test file would keep a core busy for half of a CI run.
 */
export function addScripts(
  suite: Mocha.Suite,
  { folder, usesS3 }: { folder: "own-cluster" | "shared-cluster"; usesS3: boolean },
): void {
  suite.timeout(scriptTimeoutMs + 120_000);
  const environment = { ...process.env };
  let bin: string;
  let stopCluster: (() => Promise<unknown>) | undefined;

  before(async () => {
    execFileSync("sh", [join(repository, "scripts/build.sh"), "programs"]);
    bin = mkdtempSync(join(tmpdir(), "weir-bin-"));
    symlinkSync(join(repository, "dist/programs/cli/main.js"), join(bin, "weir"));
    environment["PATH"] = `${bin}:${environment["PATH"] ?? ""}`;
    if (folder === "own-cluster") return;
    // The shell stops the cluster when its input closes, even if this process is killed.
    const owner = spawn("bash", ["-c", '. "$0"; start >&2; printf %s "$work"; cat', library], {
      env: environment,
      stdio: ["pipe", "pipe", "inherit"],
      detached: true,
    });
    const exited = once(owner, "exit");
    stopCluster = () => {
      owner.stdin.end();
      return exited;
    };
    const [directory] = (await owner.stdout.take(1).toArray()) as Buffer[];
    assert.ok(directory, "the cluster did not start");
    environment["SHARED_CLUSTER"] = directory.toString();
  });

  after(async () => {
    await stopCluster?.();
    rmSync(bin, { recursive: true });
  });

  for (const name of readdirSync(join(import.meta.dirname, folder)).sort()) {
    if (name.startsWith("s3-") !== usesS3) continue;
    const script = join(import.meta.dirname, folder, name);
    const claim = readFileSync(script, "utf8").split("\n")[1]!.slice(2);
    it(`${name}: ${claim}${usesS3 ? " [needs: s3]" : ""}`, async () => {
      await runScript(script, { ...environment, ...(usesS3 ? await s3Environment() : {}) });
    });
  }
}

async function s3Environment(): Promise<NodeJS.ProcessEnv> {
  const { endpoint, accessKey, secretKey } = await s3Server();
  return {
    AWS_ENDPOINT_URL: endpoint,
    AWS_ACCESS_KEY_ID: accessKey,
    AWS_SECRET_ACCESS_KEY: secretKey,
  };
}

async function runScript(script: string, env: NodeJS.ProcessEnv): Promise<void> {
  const child = spawn("bash", [script], {
    env,
    stdio: ["ignore", "pipe", "pipe"],
    timeout: scriptTimeoutMs,
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (chunk: Buffer) => (output += chunk.toString()));
  }
  const [status] = (await once(child, "close")) as [number | null];
  assert.equal(status, 0, output);
}
