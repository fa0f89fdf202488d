/** The ways of reading a bucket that `reads` compares. */
import { execFileSync, spawnSync } from "node:child_process";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { mountedAt } from "../../src/fuse/mount-point.ts";
import { eventually } from "../../test/support/eventually.ts";
import { ControlledProcess } from "../../test/support/local-cluster.ts";
import { type RaftProgress, raftProgress } from "../../test/support/raft-progress.ts";
import type { SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { Weir } from "../everyday/systems.ts";

/** How far away the bucket is. */
export const distance = { latencyMs: 30, bytesPerSecond: 50e6 };

export interface BucketReader {
  start(): Promise<unknown>;
  /** Returns the directory or the URL that holds the keys of the bucket `name`. `flags` are for Weir. */
  attach(bucket: SyntheticBucket, name: string, flags?: readonly string[]): Promise<string>;
  /** Ends all processes. Synchronous, so that a signal handler can call it. */
  destroy(): void;
}

export const plainGets: BucketReader = {
  start: () => Promise.resolve(),
  attach: ({ endpoint }, name) => Promise.resolve(`${endpoint}/${name}`),
  destroy: () => undefined,
};

/** Returns the command that mounts the bucket `name` as `/name`. */
export function mountArguments(bucket: SyntheticBucket, name: string, flags: readonly string[]) {
  const options = Object.entries(bucket.mountOptions).flatMap((each) => ["-o", each.join("=")]);
  return ["fs", "mount", `/${name}`, `s3://${name}`, ...flags, ...options];
}

/** The cluster of `weir start`, with `settings` as its weir.yaml. */
export class WeirReader extends Weir implements BucketReader {
  readonly #home: string;
  readonly #settings: object;

  constructor(home: string, settings: object) {
    super(home);
    this.#home = home;
    this.#settings = settings;
  }

  override async start(): Promise<void> {
    await writeFile(join(this.#home, "weir.yaml"), JSON.stringify(this.#settings));
    await super.start();
  }

  async attach(
    bucket: SyntheticBucket,
    name: string,
    flags: readonly string[] = ["--read-only"],
  ): Promise<string> {
    await this.command(...mountArguments(bucket, name, flags));
    return join(this.mountPoint, name);
  }

  /** Returns the process ids of the masters and workers, by name. */
  async pids(): Promise<Record<string, number>> {
    const names = ["master-1", "master-2", "master-3", "worker-1", "worker-2"];
    const pidOf = async (name: string) =>
      [name, Number(await this.#lastInLog(name, /"pid":(\d+)/g))] as const;
    return Object.fromEntries(await Promise.all(names.map(pidOf)));
  }

  async progress(): Promise<RaftProgress> {
    return raftProgress(await this.#metricsUrls());
  }

  /** Returns the CPU time of the leader's process so far, with all its threads. */
  async leaderCpuSeconds(): Promise<number> {
    for (const url of await this.#metricsUrls()) {
      const text = await (await fetch(new URL("/metrics", url))).text();
      if (/^weir_raft_is_leader\S* 1$/m.test(text))
        return Number(/^process_cpu_seconds_total\S* (\S+)$/m.exec(text)![1]);
    }
    throw new Error("the cluster has no leader");
  }

  #metricsUrls(): Promise<string[]> {
    const urlOf = (number: number) =>
      this.#lastInLog(`master-${number}`, /^READY .*"metricsUrl":"([^"]+)"/gm);
    return Promise.all([1, 2, 3].map(urlOf));
  }

  async #lastInLog(name: string, pattern: RegExp): Promise<string> {
    const log = await readFile(join(this.#home, `.weir/logs/${name}.log`), "utf8");
    return [...log.matchAll(pattern)].at(-1)![1]!;
  }
}

/** One `rclone mount` per bucket, with its full cache and parallel downloads. */
export function rclone(home: string): BucketReader {
  const mounts = new Map<string, ControlledProcess>();
  const attach = async ({ endpoint }: SyntheticBucket, name: string) => {
    const point = join(home, name);
    await mkdir(point);
    const mount = new ControlledProcess({
      name: "rclone",
      command: tool("rclone"),
      args: [
        ...["mount", `:s3:${name}`, point, "--s3-provider=Other", `--s3-endpoint=${endpoint}`],
        ...["--read-only", "--use-server-modtime", "--config=", `--cache-dir=${point}-cache`],
        ...["--vfs-cache-mode=full", "--vfs-read-chunk-streams=8", "--vfs-read-chunk-size=4M"],
      ],
      logPath: `${point}.log`,
      environment: {},
    });
    mounts.set(point, mount);
    mount.start();
    await eventually("rclone to mount", () => mountedAt(point)).catch(async (cause: unknown) => {
      throw new Error(`rclone did not mount: ${await mount.log()}`, { cause });
    });
    return point;
  };
  const destroy = () => {
    for (const [point, mount] of mounts) {
      mount.signal("SIGKILL");
      spawnSync("umount", ["--lazy", point]);
    }
  };
  return { start: () => Promise.resolve(), attach, destroy };
}

let toolPrefix: string | undefined;

/** Returns the path of a program, which is installed from conda-forge on first use. */
export function tool(name: "rclone" | "duckdb"): string {
  const packages = ["rclone=1.73.3", "duckdb-cli=1.5.1", "duckdb-extension-httpfs=1.5.1"];
  toolPrefix ??= execFileSync("sh", ["scripts/conda.sh", "bench-reads", ...packages], {
    stdio: ["ignore", "pipe", "inherit"],
    encoding: "utf8",
  }).trim();
  return join(toolPrefix, "bin", name);
}
