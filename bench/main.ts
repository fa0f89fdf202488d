/**
 * `npm run bench -- NAME [--json] [options of the bench]`: runs one bench and prints its figures,
 * as a table or as one JSON object per line. Exit status 1 when it, or its peer, could not be run.
 */
import { availableParallelism } from "node:os";
import { readCommandLine, refuse } from "../scripts/command-line.ts";
import { type Figure, table } from "./figure.ts";
import { type BenchNeed, provide } from "./needs.ts";
import type { BenchOptions } from "./options.ts";

interface Bench {
  readonly load: () => Promise<{ run: (options: BenchOptions) => Promise<Figure[]> }>;
  /** Returns the requirements beyond those of a cluster without a mount. */
  readonly needs?: (options: BenchOptions) => BenchNeed[];
}

const benches: Readonly<Record<string, Bench>> = {
  "raft-core": { load: () => import("./raft-core.ts") },
  apply: { load: () => import("./apply.ts") },
  metadata: {
    load: () => import("./metadata.ts"),
    needs: ({ only, profile }) => (only.length === 0 && profile === undefined ? ["etcd"] : []),
  },
  security: { load: async () => ({ run: (await import("./metadata.ts")).runSecurity }) },
  failover: { load: () => import("./failover.ts"), needs: () => ["etcd"] },
  fairness: { load: () => import("./fairness/fairness.ts") },
  shares: { load: () => import("./reads/shares.ts") },
  scale: { load: () => import("./scale/scale.ts") },
  "scale-out": {
    load: () => import("./scale-out/scale-out.ts"),
    needs: ({ only }) => (only.join() === "masters" ? [] : ["root", "netns"]),
  },
  stream: { load: () => import("./stream.ts") },
  fuse: {
    load: () => import("./fuse.ts"),
    needs: ({ only }) => (only.join() === "native" ? ["fuse"] : ["root", "fuse"]),
  },
  everyday: { load: () => import("./everyday/everyday.ts"), needs: () => ["fuse", "tools"] },
  workday: { load: () => import("./workday/workday.ts"), needs: () => ["root", "fuse", "tools"] },
  reads: { load: () => import("./reads/reads.ts"), needs: () => ["fuse", "tools"] },
  "data-set": { load: () => import("./reads/data-set.ts"), needs: () => ["fuse", "tools"] },
  throughput: { load: () => import("./throughput/throughput.ts"), needs: () => ["fuse", "tools"] },
  node: { load: () => import("./node/node.ts"), needs: () => ["root", "fuse", "tools", "venv"] },
  models: {
    load: () => import("./models/models.ts"),
    needs: ({ only }) =>
      only.length === 0 || only.includes("hosts")
        ? ["root", "fuse", "venv", "netns"]
        : ["root", "fuse", "venv"],
  },
  dlio: { load: () => import("./dlio/dlio.ts"), needs: () => ["fuse", "tools"] },
  loader: { load: () => import("./reads/loader.ts"), needs: () => ["fuse", "venv", "torch"] },
  s3: { load: () => import("./s3.ts"), needs: () => ["fuse"] },
  gateway: { load: () => import("./gateway.ts") },
  dask: { load: () => import("./dask.ts"), needs: () => ["fuse", "venv"] },
  lineage: { load: () => import("./lineage.ts"), needs: () => ["tools"] },
  load: { load: () => import("./load.ts") },
  eviction: { load: () => import("./eviction.ts") },
  "block-files": { load: () => import("./block-files.ts") },
};

const known = Object.keys(benches).join(", ");
const usage = `Usage: npm run bench -- NAME [--json] [--seconds N] [--kills N] [--files N] [--masters N]
                                [--filled] [--apart] [--job-kib N] [--file-mib N] [--only LIST]
                                [--profile DIR] [--systems LIST] [--runs N] [--fresh]
                                [--clients N] [--proxied] [--users LIST] [--small] [--size N]
  NAME          one of ${known}
  --json        print one JSON object per line instead of a table
  --seconds N   length of one measurement (default: 10)
  --kills N     failover: number of leader kills (default: 60)
  --files N     number of files (default: 1000000 for scale and block-files, 100000 for load and fuse,
                50000 for scale-out, 8000 for node)
  --masters N   scale, scale-out, fuse: number of masters, 1 or 3 (default: 3)
  --filled      scale: prefill one master, then measure only startup and adding a member
  --apart       scale: give the leader a dedicated CPU
  --job-kib N   lineage: KiB of text that each job sorts (default: 1024)
  --file-mib N  gateway: MiB to upload and download (default: 5120)
  --size N      throughput: MiB in the large file, a multiple of 16 (default: 512)
                node: a shard has a quarter of that, and the file of distant twice as much
                models: MiB in the model
  --only LIST   run only the listed measurements
                metadata (skips etcd): alone, create, batched, stat, stale, any, stale-any, list,
                  rename, delete
                lineage: chain, fan, grid, write
                gateway: get, memory, metrics, s3, s3-large (a part of s3), s3-memory
                fairness: stat, create, blocks, s3
                dask: zstd, raw
                loader: mount-prefetch, batch, batch-prefetch (with --files, default: 2000)
                everyday: mount, large, cold, scale (with --files, default: 300000)
                workday: copy, import, import-again, stat, walk, git-commit, git-status,
                  walk-aged, remove, rsync, pip-install, chunks, append, sqlite
                scale-out: speedup, shared, masters
                fuse: native, kernel, passthrough
                reads: sample, unsynced, start, epoch, flat, headers, ranges, scan, duckdb,
                  oversized, leader, scale (with --files, default: 300000)
                data-set: walk, epochs, scale (with --files, default: 100000000)
                dlio: unet3d, images
                throughput: remote, threads, local, safetensors, scan, s3
                node: root, user, serial, rclone, distant, memory
                models: cold, cached, save, hosts
  --systems LIST reads: local, remote (Weir without short-circuit I/O), plain, rclone (default: all)
                dlio: local, remote, rclone, disk (default: all)
                loader, and safetensors of throughput: local, remote (default: both)
                models: safetensors, transformers, ranks, runai, fastsafetensors, dcp (default: all)
                workday: weir, deferred (Weir with defer_commits), rootless (Weir started and
                  mounted by user), release (the last one), seaweedfs, rclone (default: all)
  --users LIST  workday: root, user (default: both)
  --small       workday: use a few dozen files in place of pandas, to try the benchmark itself
  --runs N      reads, data-set, loader, workday, throughput, node, models, shares: median of N runs
                (default: 3)
  --fresh       reads: start each cached pass at once, instead of a minute after the cold one
                throughput: skip the local read that follows a pause
  --clients N   scale-out: number of light clients, five per simulated worker (default: 1000)
  --proxied     scale-out: limit links with proxies, as on a kernel without tbf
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
    size: { type: "string" },
    masters: { type: "string" },
    filled: { type: "boolean", default: false },
    apart: { type: "boolean", default: false },
    systems: { type: "string" },
    users: { type: "string" },
    small: { type: "boolean", default: false },
    runs: { type: "string" },
    clients: { type: "string" },
    proxied: { type: "boolean", default: false },
    fresh: { type: "boolean", default: false },
  },
});
const name = positionals[0] ?? "";
const bench = benches[name];
if (bench === undefined) refuse(`Cannot run bench "${name}": expected one of ${known}`, usage);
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
const sizeMib = Number(values.size ?? 512);
if (!(sizeMib > 0 && sizeMib % 16 === 0)) {
  refuse(`Cannot move "${values.size ?? ""}" MiB: expected a positive multiple of 16`, usage);
}
const runs = Number(values.runs ?? 3);
if (!(Number.isInteger(runs) && runs >= 1)) {
  refuse(`Cannot make "${values.runs ?? ""}" runs: expected a positive integer`, usage);
}
const clients = Number(values.clients ?? 1000);
if (!(Number.isInteger(clients) && clients >= 1)) {
  refuse(`Cannot run "${values.clients ?? ""}" clients: expected a positive integer`, usage);
}
try {
  const options: BenchOptions = {
    seconds,
    kills,
    files,
    jobKib,
    fileMib,
    sizeMib,
    masters: values.filled ? 1 : masters,
    filled: values.filled,
    apart: values.apart,
    only: values.only?.split(",") ?? [],
    profile: values.profile,
    systems: values.systems?.split(",") ?? [],
    users: values.users?.split(",") ?? [],
    small: values.small,
    runs,
    fresh: values.fresh,
    clients,
    proxied: values.proxied,
  };
  provide(bench.needs?.(options) ?? []);
  const figures = await (await bench.load()).run(options);
  const lines = values.json ? figures.map((row) => JSON.stringify(row)) : [table(figures)];
  process.stdout.write(`${lines.join("\n")}\n`);
} catch (error) {
  process.stderr.write(`Cannot finish bench "${name}": ${(error as Error).message}\n`);
  process.exitCode = 1;
}
