/**
 * Writes the support bundle of `weir doctor --bundle`. Parts that cannot be collected are listed in
 * `missing.txt`. The configuration file, credential files and audit logs are never copied.
 */
import { createReadStream } from "node:fs";
import { open, readdir, rm, stat } from "node:fs/promises";
import * as os from "node:os";
import { join } from "node:path";
import { buffer, text } from "node:stream/consumers";
import { gzipSync } from "node:zlib";
import pMap from "p-map";
import { pack } from "tar-stream";
import { connectMasters, viewThrough } from "../../client/monitoring/cluster-view.ts";
import type { ListedProcess } from "../../client/monitoring/process-list.ts";
import { Processes } from "../../client/monitoring/processes.ts";
import { clusterStats } from "../../client/monitoring/stats.ts";
import { settingsOf } from "../../diagnostics/settings.ts";
import { waitAtMost } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { ConfigSearch } from "../../lib/config/find-config.ts";
import { rethrowAs } from "../../lib/errors.ts";
import { ignoring } from "../../lib/os/file-io.ts";
import { packageVersion } from "../../lib/package.ts";
import type { Diagnosis } from "./doctor.ts";
import { Redactor } from "./redaction.ts";

const logTailBytes = 1024 ** 2;
const logRecords = 1000;
const statusDeadlineMs = 3000;

/** Adds a file: a string as text, and any other value as JSON. Never rejects. */
type Add = (name: string, content: unknown) => Promise<void>;

/**
 * Collects for at most `timeoutMs`, and creates `path` as a tar.gz file with mode 0600.
 * @throws WeirError `AlreadyExists` if the file exists; other file system errors
 */
export async function writeBundle(
  path: string,
  { report, config, localState }: Diagnosis,
  { environment, timeoutMs }: Pick<ConfigSearch, "environment"> & { readonly timeoutMs: number },
): Promise<void> {
  const redactor = new Redactor(config, environment);
  const files = new Map<string, string>();
  const missing = new Map<string, string>();
  const attempt = async (name: string, work: Promise<unknown>) => {
    missing.set(name, "timed out");
    await work.then(
      () => missing.delete(name),
      (error: unknown) => missing.set(name, (error as Error).message),
    );
  };
  const add: Add = (name, content) => {
    const store = (value: unknown) =>
      files.set(name, typeof value === "string" ? redactor.text(value) : redactor.json(value));
    return attempt(name, Promise.resolve(content).then(store));
  };
  const parts = [
    add("doctor.json", report),
    add("system.json", describeSystem()),
    attempt("logs", addLocalLogs(add, join(localState, "logs"))),
    attempt("cluster", addCluster(add, config)),
  ];
  await waitAtMost(timeoutMs, Promise.all(parts));
  await add("missing.txt", [...missing].map(([name, reason]) => `${name}: ${reason}\n`).join(""));
  await writeArchive(path, files).catch(rethrowAs(`Cannot write the bundle "${path}"`));
}

function describeSystem(): object {
  return {
    time: new Date().toISOString(),
    weir: packageVersion(),
    node: process.version,
    kernel: `${os.type()} ${os.release()} ${os.machine()}`,
    cpus: os.availableParallelism(),
    loadAverage: os.loadavg(),
    memoryBytes: os.totalmem(),
    freeMemoryBytes: os.freemem(),
  };
}

/** Adds the log files of `weir start`, which also cover processes that have exited. */
async function addLocalLogs(add: Add, directory: string): Promise<void> {
  for (const entry of (await ignoring(readdir(directory, { withFileTypes: true }), "ENOENT")) ??
    []) {
    if (!entry.isFile() || !/\.log(\.1)?$/.test(entry.name)) continue;
    await add(`logs/${entry.name}`, tailOf(join(directory, entry.name)));
  }
}

async function tailOf(path: string): Promise<string> {
  const start = Math.max(0, (await stat(path)).size - logTailBytes);
  const tail = await text(createReadStream(path, { start, end: start + logTailBytes }));
  // Drop the truncated first line. It may start in the middle of a secret, which redaction would
  // then fail to recognize.
  return start === 0 ? tail : tail.replace(/^[^\n]*\n?/, "");
}

async function addCluster(add: Add, config: Config | undefined): Promise<void> {
  if (config === undefined) throw new Error("there is no valid configuration");
  const settings = settingsOf(config).map(({ key, json }) => [key, JSON.parse(json) as unknown]);
  await add("config.json", Object.fromEntries(settings));
  const masters = connectMasters(config);
  const processes = new Processes(masters, config);
  const addProcess = (each: ListedProcess) => {
    const directory = `processes/${each.id.replace(/[^\w-]/g, "_")}`;
    return Promise.all([
      add(`${directory}/info.json`, processes.info(each)),
      add(`${directory}/config.json`, processes.config(each)),
      add(`${directory}/log.json`, processes.logs(each, { limit: logRecords })),
      add(`${directory}/metrics.txt`, processes.metrics(each)),
    ]);
  };
  try {
    const listed = await processes.list();
    await Promise.all([
      add("processes.json", listed),
      add("status.json", viewThrough(masters, config, statusDeadlineMs)),
      add("stats.json", clusterStats(masters)),
      pMap(listed, addProcess, { concurrency: 16 }),
    ]);
  } finally {
    masters.close();
  }
}

async function writeArchive(path: string, files: ReadonlyMap<string, string>): Promise<void> {
  const archive = pack();
  for (const name of [...files.keys()].sort()) {
    archive.entry({ name: `weir-doctor/${name}`, mode: 0o600 }, Buffer.from(files.get(name)!));
  }
  archive.finalize();
  const compressed = gzipSync(await buffer(archive));
  const file = await open(path, "wx", 0o600);
  try {
    await file.writeFile(compressed).finally(() => file.close());
  } catch (error) {
    await rm(path, { force: true });
    throw error;
  }
}
