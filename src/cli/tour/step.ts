/** What the steps of the tour share. The tour is a demonstration that runs on a local cluster. */
import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";
import type { WeirClient } from "../../client/client.ts";
import { sleep } from "../../lib/clock.ts";
import { programFile } from "../../lib/package.ts";
import type { SupervisedChild } from "../start/child.ts";
import type { LocalCluster } from "../start/local-cluster.ts";

export interface Step {
  readonly title: string;
  /** Runs the step and returns the lines to print. @throws StepFailure or any other error */
  run(tour: TourContext): Promise<readonly string[]>;
}

export interface TourContext {
  readonly cluster: LocalCluster;
  readonly client: WeirClient;
  /** The mount point; undefined without FUSE. */
  readonly mount: string | undefined;
  readonly signal: AbortSignal;
}

/** The longest that a step waits for anything. */
const limitMs = 120_000;

/** A failed assertion in a tour step. */
export class StepFailure extends Error {
  readonly expected: string;
  readonly got: string;

  constructor(expected: string, got: string) {
    super(`expected ${expected}, got ${got}`);
    this.expected = expected;
    this.got = got;
  }
}

/** @throws StepFailure when `got` is not `expected` */
export function expectEqual<T extends string | number>(what: string, got: T, expected: T): void {
  if (got !== expected) throw new StepFailure(`${what}: ${expected}`, String(got));
}

/**
 * Reads a file with sha256sum(1) on the mount, or else with `weir fs checksum`, and returns how
 * long that took in milliseconds.
 * @throws StepFailure if the file's SHA-256 is not `sha256`
 */
export async function readAndCheck(
  { cluster, mount, signal }: TourContext,
  file: { readonly path: string; readonly sha256: string },
): Promise<number> {
  const checksum = ["fs", "checksum", file.path, "--config", cluster.layout.config];
  const [program, args] =
    mount === undefined
      ? [process.execPath, [programFile("cli/main"), ...checksum]]
      : ["sha256sum", ["--zero", join(mount, file.path)]];
  const options = { signal, timeout: limitMs, killSignal: "SIGKILL" } as const;
  const startedMs = performance.now();
  const { stdout } = await promisify(execFile)(program, args, options);
  expectEqual(`SHA-256 of ${file.path}`, stdout.split(" ")[0]!, file.sha256);
  return performance.now() - startedMs;
}

/** Waits for a leader and returns its process. @throws StepFailure if none is elected */
export async function leaderOf({ cluster, signal }: TourContext): Promise<SupervisedChild> {
  const endMs = performance.now() + limitMs;
  while (performance.now() < endMs) {
    const { leader } = await cluster.view();
    const child = cluster.masters.find(({ name }) => name === leader);
    if (child !== undefined) return child;
    await sleep(50, signal);
  }
  throw new StepFailure("a leader", "none");
}

/** Runs `use`, which may kill `child`, and restarts the process only afterwards. */
export async function withoutRestarts<T>(
  { signal }: TourContext,
  child: SupervisedChild,
  use: () => Promise<T>,
): Promise<T> {
  child.suspend();
  try {
    return await use();
  } finally {
    await child.start();
    await child.ready(limitMs, signal);
  }
}
