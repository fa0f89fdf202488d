/**
 * `workday`: real programs on a mount of a MinIO bucket 30 ms away, on the cluster of `weir start`.
 * All systems start again for each user. They take turns by round, because the speed of a machine drifts.
 */
import { execFile, execFileSync } from "node:child_process";
import { chmod, chown, mkdir, mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { s3Store } from "../../test/ecosystem/stores/support/s3-store.ts";
import { startServer } from "../../test/support/servers/announcing-server.ts";
import { startMinio } from "../../test/support/servers/minio.ts";
import { chosen } from "../chosen.ts";
import { using } from "../everyday/systems.ts";
import { compare, type Figure, figure } from "../figure.ts";
import type { BenchOptions } from "../options.ts";
import { type Mounted, systems } from "./systems.ts";

const latencyMs = 30;
/** A little more than Weir's default sync interval. */
const agingMs = 65_000;
/** `user` is daemon, because `fusermount3` needs a user with a name. */
const uids: Readonly<Record<string, number>> = { root: 0, user: 1 };
/** How the figures of each of Weir's systems are named and described. */
const variants = {
  weir: { suffix: "", setup: "defaults" },
  deferred: { suffix: "-deferred", setup: "defer_commits" },
  rootless: { suffix: "-rootless", setup: "defaults, without root" },
};
const peers = {
  release: { suffix: "-release", name: "Weir 0.1.0, defaults" },
  seaweedfs: { suffix: "", name: "SeaweedFS, one replica, no bucket" },
  rclone: { suffix: "-rclone", name: "rclone mount, full cache" },
};

/** The cases of workload.py in the order in which they run, with the cases that each one needs. */
const cases: Readonly<Record<string, { needs: readonly string[]; writes?: true }>> = {
  copy: { needs: [], writes: true },
  import: { needs: ["copy"] },
  "import-again": { needs: ["copy", "import"] },
  stat: { needs: ["copy"] },
  walk: { needs: ["copy"] },
  "git-commit": { needs: ["copy"], writes: true },
  "git-status": { needs: ["copy", "git-commit"] },
  "walk-aged": { needs: ["copy"] },
  remove: { needs: ["copy"], writes: true },
  rsync: { needs: [], writes: true },
  "pip-install": { needs: [], writes: true },
  chunks: { needs: [], writes: true },
  append: { needs: [], writes: true },
  sqlite: { needs: [], writes: true },
};

/** `cpuSeconds` is that of the whole machine. */
interface Sample {
  readonly seconds: number;
  readonly cpuSeconds: number;
}

/** The median run of each case. */
type Medians = ReadonlyMap<string, Sample>;

interface Plan extends Pick<BenchOptions, "only" | "runs" | "small"> {
  readonly user: string;
  /** The environment of install.sh, and an empty directory at which the programs see it. */
  readonly prefix: string;
  readonly tools: string;
}

export async function run(options: BenchOptions): Promise<Figure[]> {
  const only = chosen(options.only, Object.keys(cases));
  const users = chosen(options.users, Object.keys(uids));
  const names = chosen(options.systems, Object.keys(systems));
  if (names.every((name) => name in peers))
    throw new Error("expected weir, deferred or rootless in --systems");
  if (options.systems.includes("rootless") && !users.includes("user"))
    throw new Error("expected user in --users, because root cannot enter the mount of rootless");
  const prefix = execFileSync("sh", [join(import.meta.dirname, "install.sh")], {
    stdio: ["ignore", "pipe", "inherit"],
    encoding: "utf8",
  }).trim();
  const minio = await startMinio();
  const store = s3Store(minio);
  const node = [process.execPath, "--import", import.meta.resolve("tsx")];
  const proxy = [join(import.meta.dirname, "../far-store.ts"), minio.endpoint, `${latencyMs}`];
  const directory = await mkdtemp(join(tmpdir(), "weir-workday-"));
  const tools = join(directory, "tools");
  const figures: Figure[] = [];
  let far;
  try {
    far = await startServer([...node, ...proxy], /"port":(\d+)\}/);
    await chmod(directory, 0o755);
    await mkdir(tools);
    for (const user of users) {
      const plan = { ...options, only, user, prefix, tools };
      const all = new Map<string, Mounted>();
      for (const name of names) {
        if (name === "rootless" && user === "root") continue;
        const home = join(directory, `${name}-${user}`);
        await mkdir(home);
        const bucket = (await store.createBucket()).target(`http://127.0.0.1:${far.address}`);
        all.set(name, await systems[name]!({ home, bucket, uid: uids[user]! }));
      }
      const results = await usingAll([...all.values()], () => measure(all, plan));
      figures.push(...figuresOf(results, plan));
    }
    return figures;
  } finally {
    await far?.close();
    await store.close();
    await rm(directory, { recursive: true, force: true });
  }
}

/** Starts the systems one after the other, and keeps them all running for `use`. */
function usingAll<T>([first, ...others]: readonly Mounted[], use: () => Promise<T>): Promise<T> {
  return first === undefined ? use() : using(first, () => usingAll(others, use));
}

/** Returns the medians by system. Every second round reverses their order, which cancels a steady drift. */
async function measure(
  all: ReadonlyMap<string, Mounted>,
  plan: Plan,
): Promise<Map<string, Medians>> {
  const rounds = new Map<string, Medians[]>([...all.keys()].map((label) => [label, []]));
  for (let round = 1; round <= plan.runs; round++) {
    for (const [label, system] of round % 2 === 1 ? [...all] : [...all].toReversed())
      rounds.get(label)!.push(await runRound(label, system, round, plan));
  }
  const medianOf = (samples: Sample[]) =>
    samples.sort((a, b) => a.seconds - b.seconds)[plan.runs >> 1]!;
  return new Map(
    [...rounds].map(([label, each]) => [
      label,
      new Map(plan.only.map((name) => [name, medianOf(each.map((round) => round.get(name)!))])),
    ]),
  );
}

async function runRound(label: string, system: Mounted, round: number, plan: Plan) {
  const { only, user } = plan;
  const samples = new Map<string, Sample>();
  const needed = only.flatMap((name) => [name, ...cases[name]!.needs]);
  const directory = join(system.mountPoint, `run-${round}`);
  if (system.asOwner === undefined) {
    await mkdir(directory);
    await chown(directory, uids[user]!, uids[user]!);
  } else await system.asOwner("mkdir", directory);
  for (const [name, { writes }] of Object.entries(cases)) {
    if (!needed.includes(name)) continue;
    if (name === "walk-aged") await sleep(agingMs);
    const sample = await runCase(name, directory, plan, system.namespace);
    // A whole run takes many minutes, so show each case as it ends.
    process.stderr.write(`${label} ${user} ${round} ${name} ${JSON.stringify(sample)}\n`);
    samples.set(name, sample);
    if (writes) await system.settle();
  }
  return samples;
}

/** The repository may be closed to other users, so they get the tools through a private bind mount. */
async function runCase(
  name: string,
  directory: string,
  plan: Plan,
  namespace = "/proc/self/ns/mnt",
): Promise<Sample> {
  const { prefix, tools, user, small } = plan;
  const workload = await readFile(join(import.meta.dirname, "workload.py"));
  const words = [
    ...[`--mount=${namespace}`, "unshare"],
    ...["--mount", "sh", "-ec", 'mount --bind "$0" "$1"; shift; exec "$@"', prefix, tools],
    ...["setpriv", `--reuid=${uids[user]}`, `--regid=${uids[user]}`, "--clear-groups"],
    ...[`${tools}/bin/python`, "-", name, directory, small ? "small" : "full"],
  ];
  const env = { PATH: `${tools}/bin:${process.env["PATH"]}`, HOME: "/nonexistent" };
  const running = promisify(execFile)("nsenter", words, { cwd: "/", env, timeout: 3_600_000 });
  running.child.stdin!.end(workload);
  return JSON.parse((await running).stdout) as Sample;
}

/** Returns figures named `CASE[-deferred|-rootless][-user][-release|-rclone]`. */
function figuresOf(results: ReadonlyMap<string, Medians>, { user, runs, small }: Plan): Figure[] {
  return Object.entries(variants).flatMap(([system, variant]) =>
    [...(results.get(system) ?? [])].flatMap(([name, { seconds, cpuSeconds }]) => {
      const title = `${name}${variant.suffix}${user === "root" ? "" : "-user"}`;
      const setup = [
        `weir start, ${variant.setup}`,
        `MinIO ${latencyMs} ms away`,
        `${small ? "small tree" : "pandas"} as ${user}`,
        `median of ${runs}`,
        `${cpuSeconds} s of CPU`,
      ].join("; ");
      const ours = (suffix: string) => figure("workday", title + suffix, seconds, "s", setup);
      const compared = Object.entries(peers).flatMap(([key, peer]) => {
        const value = results.get(key)?.get(name)?.seconds;
        return value === undefined
          ? []
          : compare(ours(peer.suffix), { ...peer, value, lowerIsBetter: true });
      });
      return compared.length > 0 ? compared : ours("");
    }),
  );
}
