/** The peer of the S3 API: one MinIO server from conda-forge, with one drive. */
import { execFileSync, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sleep } from "../../src/lib/clock.ts";
import { freePorts } from "../../test/support/free-ports.ts";
import { onInterruption } from "../interruption.ts";
import type { S3Server } from "./load.ts";

const condaPackage = "minio-server=2025.01.20.14.49.07";

export async function withMinio<T>(use: (server: S3Server) => Promise<T>): Promise<T> {
  const prefix = execFileSync("sh", ["scripts/conda.sh", "minio", condaPackage]).toString().trim();
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-minio-"));
  const address = `127.0.0.1:${(await freePorts(1))[0]}`;
  const credentials = { accessKeyId: "bench", secretAccessKey: randomUUID() };
  const env = {
    HOME: directory,
    MINIO_ROOT_USER: credentials.accessKeyId,
    MINIO_ROOT_PASSWORD: credentials.secretAccessKey,
    MINIO_BROWSER: "off",
    MINIO_UPDATE: "off",
  };
  const args = ["server", "--quiet", "--address", address, join(directory, "drive")];
  const minio = spawn(`${prefix}/bin/minio`, args, { env, stdio: ["ignore", "ignore", "inherit"] });
  const exited = once(minio, "exit");
  const forget = onInterruption(() => minio.kill("SIGKILL"));
  try {
    const endpoint = `http://${address}`;
    await untilReady(endpoint);
    return await use({ endpoint, credentials });
  } finally {
    forget();
    minio.kill("SIGKILL");
    await exited;
    await rm(directory, { recursive: true, force: true });
  }
}

async function untilReady(endpoint: string): Promise<void> {
  for (let attempt = 0; attempt < 300; attempt++) {
    const response = await fetch(`${endpoint}/minio/health/cluster`).catch(() => undefined);
    if (response?.ok === true) return;
    await sleep(100);
  }
  throw new Error("Cannot start MinIO: it is not ready after 30 s");
}
