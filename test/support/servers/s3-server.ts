/**
 * A real S3 server, started on first use and stopped when the process exits. Set `WEIR_TEST_S3` to
 * the endpoint of a running server that uses the keys of scripts/s3-server.sh.
 */
import { execFile, execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

export interface S3Server {
  readonly endpoint: string;
  readonly accessKey: string;
  readonly secretKey: string;
}

/** A server that a test has started, and must close. */
export interface OwnS3Server extends S3Server {
  close(): Promise<void>;
}

export const testKeys = { accessKey: "weir-test-key", secretKey: "weir-test-secret" };

const script = join(import.meta.dirname, "../../../scripts/s3-server.sh");
let started: Promise<S3Server> | undefined;

/**
 * Returns the server, or rejects with installation advice. The first start may take minutes,
 * because it can install packages.
 */
export function s3Server(below = tmpdir()): Promise<S3Server> {
  started ??= start(below);
  return started;
}

async function start(below: string): Promise<S3Server> {
  const running = process.env["WEIR_TEST_S3"];
  if (running !== undefined && running !== "") {
    return { endpoint: running, ...testKeys };
  }
  const directory = mkdtempSync(join(below, "weir-s3-"));
  process.once("exit", () => {
    execFileSync(script, ["stop", directory], { stdio: "ignore" });
    rmSync(directory, { recursive: true, force: true });
  });
  endWhenKilled(directory);
  const { stdout } = await promisify(execFile)(script, ["start", directory]);
  const said = new Map(stdout.split("\n").map((line) => line.split(/=(.*)/s) as [string, string]));
  return {
    endpoint: said.get("S3_ENDPOINT")!,
    accessKey: said.get("S3_ACCESS_KEY")!,
    secretKey: said.get("S3_SECRET_KEY")!,
  };
}

/** Stops the server when our pipe closes, since a killed process runs no exit handlers. */
function endWhenKilled(directory: string): void {
  const text = 'cat; [ ! -d "$1" ] || "$0" stop "$1"; rm -rf "$1"';
  const heir = spawn("sh", ["-c", text, script, directory], {
    stdio: ["pipe", "ignore", "ignore"],
    detached: true,
  });
  heir.unref();
  (heir.stdin as Socket).unref();
}
