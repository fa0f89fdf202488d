/** Clients of a run are processes of their own, which print one operation per line. */
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { addAbortListener, once } from "node:events";
import { mkdir, rename, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import type { ClientOrder } from "./client-start.ts";
import { decodeOperation, type Timed } from "./history.ts";
import { maxExtensionMs } from "./workload.ts";

/** A client that overruns its end time by this much is considered hung. */
const longestEndMs = 300_000;
const places = resolve(import.meta.dirname, "../dist/fault-clients");

/**
 * Bundles a program in this directory, except for native modules. Loading the sources would take
 * each client seconds.
 */
async function compile(program: string): Promise<string> {
  const { outputFiles } = await build({
    entryPoints: [fileURLToPath(new URL(program, import.meta.url))],
    bundle: true,
    platform: "node",
    format: "esm",
    write: false,
    external: ["msgpackr", "@node-rs/crc32"],
    banner: {
      js: 'const require = process.getBuiltinModule("module").createRequire(import.meta.url);',
    },
  });
  await mkdir(places, { recursive: true });
  // Several workloads have a client.ts, so the name must include the folder.
  const path = join(places, `${program.replaceAll("/", "-")}.mjs`);
  // A concurrent run may be loading the bundle.
  const own = `${path}.${randomUUID()}`;
  await writeFile(own, outputFiles[0]!.contents);
  await rename(own, path);
  return path;
}

const compiled = new Map<string, Promise<string>>();

/** Returns the path of the bundle of a program in this directory. */
export function bundleOf(program: string): Promise<string> {
  const compiling = compiled.get(program) ?? compile(program);
  compiled.set(program, compiling);
  return compiling;
}

/**
 * Runs `program` from this directory and calls `onOperation` as each operation ends.
 * @throws Error if the program fails
 */
export async function runClient<Of extends Timed>(
  program: string,
  order: ClientOrder,
  {
    environment,
    command,
    onOperation,
    extension,
  }: {
    readonly environment: Readonly<Record<string, string>>;
    /** The command prefix that runs the client on its host. */
    readonly command: readonly string[];
    readonly onOperation: (operation: Of) => void;
    /** Aborted when the run needs no further operations. */
    readonly extension: AbortSignal;
  },
): Promise<Of[]> {
  const path = await bundleOf(program);
  const [first, ...words] = [...command, process.execPath, path, JSON.stringify(order)];
  const child = spawn(first, words, {
    stdio: ["pipe", "pipe", "inherit"],
    // Each call that waits for a stalled mount occupies a thread.
    env: { ...process.env, UV_THREADPOOL_SIZE: "128", ...environment },
    timeout: order.seconds * 1000 + maxExtensionMs(order) + longestEndMs,
    killSignal: "SIGKILL",
  });
  addAbortListener(extension, () => child.stdin.destroy());
  const exited = once(child, "exit");
  const history: Of[] = [];
  for await (const line of createInterface({ input: child.stdout })) {
    history.push(decodeOperation(line) as Of);
    onOperation(history.at(-1)!);
  }
  const [code] = (await exited) as [number | null];
  if (code !== 0)
    throw new Error(
      `A client (${program}) ended with status ${code ?? "unknown (killed by a signal)"}`,
    );
  return history;
}
