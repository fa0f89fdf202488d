/** Runs the S3 server for `--s3` through scripts/s3-server.sh, with its state in `.weir/s3`. */
import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { WeirError } from "../../lib/errors.ts";
import { packageRoot } from "../../lib/package.ts";
import type { Layout } from "../../lib/config/local-layout.ts";
import { freePorts } from "./ports.ts";

export interface S3Access {
  readonly endpoint: string;
  readonly accessKey: string;
  readonly secretKey: string;
}

const run = promisify(execFile);
const script = join(packageRoot, "scripts/s3-server.sh");
const startTimeoutMs = 180_000;
const stopTimeoutMs = 5000;

/** @throws WeirError `NotSupported` outside a source checkout; `Unavailable` if start-up fails */
export async function startS3(layout: Layout, signal: AbortSignal): Promise<S3Access> {
  if (!existsSync(script)) {
    throw new WeirError(
      "NotSupported",
      "Cannot start an S3 server: scripts/s3-server.sh exists only in a source checkout",
    );
  }
  const [port] = await freePorts(1);
  let stdout: string;
  try {
    const options = { timeout: startTimeoutMs, signal };
    stdout = (await run(script, ["start", layout.s3, String(port)], options)).stdout;
  } catch (cause) {
    const stderr = ((cause as { stderr?: string }).stderr ?? "").trim();
    throw new WeirError(
      "Unavailable",
      `Cannot start an S3 server: ${stderr === "" ? String(cause) : stderr.split("\n").slice(-3).join(" / ")}`,
      { cause },
    );
  }
  const value = (name: string) => new RegExp(`^${name}=(.*)$`, "m").exec(stdout)?.[1] ?? "";
  return {
    endpoint: value("S3_ENDPOINT"),
    accessKey: value("S3_ACCESS_KEY"),
    secretKey: value("S3_SECRET_KEY"),
  };
}

/** Stops this cluster's S3 server, if it has one. */
export async function stopS3(layout: Layout): Promise<void> {
  if (!existsSync(script) || !existsSync(layout.s3)) return;
  await run(script, ["stop", layout.s3], { timeout: stopTimeoutMs }).catch(() => undefined);
}
