/**
 * `npm run bench -- NAME [--json] [options of the bench]`: runs one bench and prints its figures,
 * as a table or as one JSON object per line. Exit status 1 when it, or its peer, could not be run.
 */
import { availableParallelism } from "node:os";
import { readCommandLine, refuse } from "../scripts/command-line.ts";
import { type Figure, table } from "./figure.ts";

/** Each bench is a module with `run(options)`; loaded only when asked for. */
const benches: Readonly<
  Record<string, () => Promise<{ run: (options: BenchOptions) => Promise<Figure[]> }>>
> = {
  "raft-core": () => import("./raft-core.ts"),
  apply: () => import("./apply.ts"),
  metadata: () => import("./metadata.ts"),
  security: async () => ({ run: (await import("./metadata.ts")).runSecurity }),
  failover: () => import("./failover.ts"),
  fairness: () => import("./fairness/fairness.ts"),
  scale: () => import("./scale/scale.ts"),
  stream: () => import("./stream.ts"),
  fuse: () => import("./fuse.ts"),
  everyday: () => import("./everyday/everyday.ts"),
  reads: () => import("./reads/reads.ts"),
  s3: () => import("./s3.ts"),
  gateway: () => import("./gateway.ts"),
  dask: () => import("./dask.ts"),
  lineage: () => import("./lineage.ts"),
  load: () => import("./load.ts"),
  eviction: () => import("./eviction.ts"),
  "block-files": () => import("./block-files.ts"),
};

export interface BenchOptions {
  /** Length of one measurement in seconds. */
  readonly seconds: number;
  /** Operations to measure, or empty for all. Not every benchmark supports this. */
  readonly only: readonly string[];
  /**
   * Where to write CPU profiles; the peer is not measured then. Benches without profiles ignore it.
   */
  readonly profile: string | undefined;
  /** Leader kills in `failover`. Every four kills add one SIGTERM, transfer and pause. */
  readonly kills: number;
  /** File count for `scale`, `load`, `fuse` and `block-files`. Each has its own default. */
  readonly files: number | undefined;
  /** Text that each job of `lineage` sorts, in KiB. */
  readonly jobKib: number;
  /** Size of the file that `gateway` uploads and downloads, in MiB. */
  readonly fileMib: number;
  /** Number of masters in `scale` and `fuse`. */
  readonly masters: 1 | 3;
  /** `scale`: prefill one master's metastore, then measure startup and adding a member. */
  readonly filled: boolean;
  /** `scale`: give the leader a dedicated CPU while pauses are measured. */
  readonly apart: boolean;
  /** `reads`: the systems to measure, or empty for all. */
  readonly systems: readonly string[];
  /** `reads`: the number of runs of which the median is reported. */
  readonly runs: number;
  /** `reads`: let the metadata age before the cached passes of `sample` and `epoch`. */
  readonly aged: boolean;
}

const known = Object.keys(benches).join(", ");
const usage = `Usage: npm run bench -- NAME [--json] [--seconds N] [--kills N] [--files N] [--masters N]
                                [--filled] [--apart] [--job-kib N] [--file-mib N] [--only LIST]
                                [--profile DIR] [--systems LIST] [--runs N] [--aged]
  NAME          one of ${known}
  --json        print one JSON object per line instead of a table
  --seconds N   length of one measurement (default: 10)
  --kills N     failover: number of leader kills (default: 60)
  --files N     number of files (default: 1000000 for scale and block-files, 100000 for load and fuse)
  --masters N   scale, fuse: number of masters, 1 or 3 (default: 3)
  --filled      scale: prefill one master, then measure only startup and adding a member
  --apart       scale: give the leader a dedicated CPU
  --job-kib N   lineage: KiB of text that each job sorts (default: 1024)
  --file-mib N  gateway: MiB to upload and download (default: 5120)
  --only LIST   run only the listed measurements
                metadata (skips etcd): alone, create, batched, stat, stale, any, stale-any, list,
                  rename, delete
                lineage: chain, fan, grid, write
                gateway: get, memory, metrics, s3, s3-memory
                fairness: stat, create, blocks, s3
                dask: zstd, raw
                everyday: mount, cold, scale (with --files, default: 300000)
                fuse: native, kernel, passthrough
                reads: sample, epoch, flat, headers, ranges, scan, duckdb (no read starts after
                  --seconds), oversized, scale (with --files, default: 300000)
  --systems LIST reads: local, remote (Weir without short-circuit I/O), plain, rclone (default: all)
  --runs N      reads: report the median of N runs (default: 3)
  --aged        reads: start the cached passes of sample and epoch a minute after the cold ones
  --profile DIR metadata: write CPU profiles of the client and masters to DIR (skips etcd)
`;

const { values, positionals } = readCommandLine("run a bench", usage, {
  allowPositionals: true,
  options: {
    json: { type: "boolean", default: false },
    seconds: { type: "string" },
    only: { type: "string" },
    profile: { type: "string" },
    kills: { type: "string" },
    files: { type: "string" },
    "job-kib": { type: "string" },
    "file-mib": { type: "string" },
    masters: { type: "string" },
    filled: { type: "boolean", default: false },
    apart: { type: "boolean", default: false },
    systems: { type: "string" },
    runs: { type: "string" },
    aged: { type: "boolean", default: false },
  },
});
const name = positionals[0] ?? "";
const load = benches[name];
if (load === undefined) refuse(`Cannot run bench "${name}": expected one of ${known}`, usage);
const seconds = Number(values.seconds ?? 10);
if (!(seconds > 0 && seconds <= 3600)) {
  refuse(`Cannot run for "${values.seconds ?? ""}" seconds: expected 1 to 3600`, usage);
}
const kills = Number(values.kills ?? 60);
if (!(Number.isInteger(kills) && kills >= 1 && kills <= 10_000)) {
  refuse(`Cannot kill "${values.kills ?? ""}" leaders: expected 1 to 10000`, usage);
}
const files = values.files === undefined ? undefined : Number(values.files);
if (files !== undefined && !(Number.isInteger(files) && files >= 1000 && files <= 1e9)) {
  refuse(`Cannot create "${values.files ?? ""}" files: expected 1000 to 1000000000`, usage);
}
const masters = Number(values.masters ?? 3);
if (masters !== 1 && masters !== 3) {
  refuse(`Cannot run "${values.masters ?? ""}" masters: expected 1 or 3`, usage);
}
if (values.apart && availableParallelism() < 2) {
  refuse("Cannot set the leader apart: it takes two processors", usage);
}
const jobKib = Number(values["job-kib"] ?? 1024);
if (!(Number.isInteger(jobKib) && jobKib >= 1 && jobKib <= 8192)) {
  refuse(`Cannot have jobs sort "${values["job-kib"] ?? ""}" KiB: expected 1 to 8192`, usage);
}
const fileMib = Number(values["file-mib"] ?? 5120);
if (!(Number.isInteger(fileMib) && fileMib >= 1)) {
  refuse(`Cannot move "${values["file-mib"] ?? ""}" MiB: expected a positive integer`, usage);
}
const runs = Number(values.runs ?? 3);
if (!(Number.isInteger(runs) && runs >= 1)) {
  refuse(`Cannot make "${values.runs ?? ""}" runs: expected a positive integer`, usage);
}
try {
  const figures = await (await load()).run({
    seconds,
    kills,
    files,
    jobKib,
    fileMib,
    masters: values.filled ? 1 : masters,
    filled: values.filled,
    apart: values.apart,
    only: values.only?.split(",") ?? [],
    profile: values.profile,
    systems: values.systems?.split(",") ?? [],
    runs,
    aged: values.aged,
  });
  const lines = values.json ? figures.map((row) => JSON.stringify(row)) : [table(figures)];
  process.stdout.write(`${lines.join("\n")}\n`);
} catch (error) {
  process.stderr.write(`Cannot finish bench "${name}": ${(error as Error).message}\n`);
  process.exitCode = 1;
}
