/**
 * `fuse`: compares each mount mode with the tier's underlying file system (tmpfs). Files are
 * written `MUST_CACHE` with one holder, and writes end with fsync. Cold reads follow a remount,
 * which drops the kernel's caches. Weir and the peer alternate, and the median is reported.
 */
import { type ChildProcess, execFile, fork } from "node:child_process";
import { once } from "node:events";
import { closeSync, openSync } from "node:fs";
import { mkdir, mkdtemp, readdir, rm } from "node:fs/promises";
import { cpus } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { WeirClient } from "../src/client/client.ts";
import { WeirError } from "../src/lib/errors.ts";
import { rootInodeId } from "../src/lib/ids.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { createCommand, TestSession } from "../test/integration/support/master-cluster.ts";
import { eventually } from "../test/support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../test/support/local-cluster.ts";
import { compare, type Figure, figure, percentile, timed } from "./figure.ts";
import { requestBytes, type Work } from "./file-work.ts";
import type { BenchOptions } from "./options.ts";
import { busyMs } from "./process-figures.ts";
import { warmMemory } from "./warm-memory.ts";

const ways = {
  native: { WEIR_FUSE_TRANSPORT: "native" },
  kernel: { WEIR_FUSE_TRANSPORT: "kernel", WEIR_FUSE_PASSTHROUGH: "off" },
  passthrough: { WEIR_FUSE_TRANSPORT: "kernel", WEIR_FUSE_PASSTHROUGH: "always" },
};

const fileBytes = 1024 * 1024 * 1024;
const rounds = 3;
const randomReads = 40_000;
const smallFiles = 2000;
const lanes = 8;
/** Number of files in the searched tree. */
const defaultFiles = 100_000;
const filesPerDirectory = 250;

export async function run({
  masters,
  only,
  files = defaultFiles,
}: BenchOptions): Promise<Figure[]> {
  const directory = await mkdtemp("/dev/shm/weir-bench-fuse-");
  const programs = Array.from({ length: lanes }, () =>
    fork(fileURLToPath(new URL("file-work.ts", import.meta.url))),
  );
  let cluster: LocalCluster | undefined;
  let daemon: ControlledProcess | undefined;
  try {
    await Promise.all(programs.map(answerOf));
    cluster = await LocalCluster.start({
      directory,
      masters,
      workers: 1,
      quotaBytes: { MEM: 2 * fileBytes, SSD: fileBytes },
      overrides: {
        master: { retiredGraceMs: 1000 },
        client: { writeType: "MUST_CACHE", writeReplicas: 1 },
      },
    });
    const places = { ours: cluster.config.fuse.mountPoint, peers: join(directory, "peer") };
    await mkdir(places.ours);
    const directories = Math.ceil(files / filesPerDirectory);
    await makeTrees(cluster, places.peers, directories);
    const rows: Figure[] = [];
    for (const [way, settings] of Object.entries(ways)) {
      if (only.length > 0 && !only.includes(way)) continue;
      daemon = cluster.process("fuse", "fuse", [], settings);
      const mount = new Mount({ way, cluster, daemon, places, programs });
      rows.push(...(await mount.measure(directories * filesPerDirectory)));
      await daemon.stop();
    }
    return rows;
  } finally {
    for (const each of programs) each.kill();
    await daemon?.stop();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  }
}

/** Creates the same empty files under `tree` in Weir and in the peer's directory. */
async function makeTrees({ config }: LocalCluster, peers: string, directories: number) {
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
  try {
    const session = await TestSession.open(client.masters);
    const tree = (await session.create(rootInodeId, "tree", "directory")).status!.inode;
    const names = Array.from({ length: filesPerDirectory }, (_, i) => `f${String(i)}`);
    for (let i = 0; i < directories; i++) {
      const name = `d${String(i)}`;
      const parent = (await session.create(tree, name, "directory")).status!.inode;
      const writeType = "MUST_CACHE";
      await session.send(names.map((each) => ({ ...createCommand(parent, each), writeType })));
      await mkdir(join(peers, "tree", name), { recursive: true });
      for (const each of names) closeSync(openSync(join(peers, "tree", name, each), "w"));
    }
  } finally {
    await client.close();
  }
}

interface Parts {
  readonly way: string;
  readonly cluster: LocalCluster;
  readonly daemon: ControlledProcess;
  readonly places: { readonly ours: string; readonly peers: string };
  readonly programs: readonly ChildProcess[];
}

/** A figure's description and its sample from each round. */
interface Samples {
  readonly unit: string;
  readonly setup: string;
  readonly ours: number[];
  readonly peers: number[];
}

class Mount {
  readonly #parts: Parts;
  readonly #samples = new Map<string, Samples>();
  /** Machine-wide CPU time per small file, by round. It bounds the rate when CPUs are saturated. */
  readonly #smallCostsMs: number[] = [];

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  async measure(treeFiles: number): Promise<Figure[]> {
    const { way, cluster } = this.#parts;
    await this.#remount();
    for (let round = 0; round < rounds; round++) await this.#large();
    // One process serves all rounds: mounts are long-lived, so JIT warm-up should not count.
    const small = Array.from({ length: rounds }, (_, round) => `${way}-${String(round)}`);
    for (const name of small) await this.#small(name);
    await this.#cold(small, treeFiles);
    const all = `${String(cluster.masters.length)} masters, MEM tier, MUST_CACHE, 1 holder`;
    const compared = [...this.#samples].map(([name, { unit, setup, ours, peers }]) =>
      compare(figure("fuse", `${way}-${name}`, percentile(ours, 0.5), unit, `${all}; ${setup}`), {
        name: "the tier's tmpfs",
        value: percentile(peers, 0.5),
        lowerIsBetter: unit === "ms",
      }),
    );
    const cost = percentile(this.#smallCostsMs, 0.5);
    const how = `${all}; for each file, all processes on ${String(cpus().length)} processors`;
    return [...compared, figure("fuse", `${way}-small-create-apart-cpu`, cost, "ms", how)];
  }

  async #large(): Promise<void> {
    const { places, cluster } = this.#parts;
    const tier = join(cluster.directory, "worker-1", "mem", "block-files");
    const before = new Set(await readdir(tier));
    const size = `${String(fileBytes / 2 ** 30)} GiB in 1 MiB requests`;
    const stream = (kind: "write" | "read") => async (place: string) => {
      const work = { kind, path: join(place, "large"), count: fileBytes / requestBytes, lanes: 1 };
      // A file occupies both the tier and the page cache.
      warmMemory(3 * fileBytes);
      return fileBytes / 1e6 / (await timed(() => this.#run(work)));
    };
    await this.#sample("seq-write", "MB/s", `${size}, fsync`, stream("write"));
    await this.#remount();
    await this.#sample("seq-read", "MB/s", `${size}, cold`, stream("read"));
    await this.#sample("warm-read", "MB/s", `${size}, once more`, stream("read"));
    // The kernel moves a page to its active list on the second access. For the peer, the write was
    // already the first access.
    await this.#sample("third-read", "MB/s", `${size}, a third time`, stream("read"));
    await this.#remount();
    await this.#sample("rand-read-4k", "1/s", `cold, ${String(lanes)} processes`, (place) =>
      this.#rate({ kind: "readRandomly", path: join(place, "large"), count: randomReads, lanes }),
    );
    for (const place of Object.values(places)) await rm(join(place, "large"));
    const isGone = async () => (await readdir(tier)).every((each) => before.has(each));
    await eventually("the tier to have room again", isGone, 60_000);
  }

  async #small(name: string): Promise<void> {
    const how = `4 KiB, ${String(lanes)} processes`;
    const files = (kind: "create" | "createApart" | "stat") => async (place: string) => {
      const path = join(place, name);
      await mkdir(path, { recursive: true });
      return this.#rate({ kind, path, count: smallFiles, lanes });
    };
    await this.#sample("small-create", "1/s", `${how}, one directory, no fsync`, files("create"));
    const apart = `${how}, a directory each, no fsync`;
    await this.#sample("small-create-apart", "1/s", apart, async (place) => {
      const beforeMs = await busyMs();
      const rate = await files("createApart")(place);
      if (place === this.#parts.places.ours)
        this.#smallCostsMs.push(((await busyMs()) - beforeMs) / smallFiles);
      return rate;
    });
    for (const place of Object.values(this.#parts.places)) await files("stat")(place);
    await this.#sample("stat", "1/s", `${how}, once more`, files("stat"));
  }

  async #cold(small: readonly string[], treeFiles: number): Promise<void> {
    await this.#remount();
    const tree = `find -empty over ${treeFiles.toLocaleString("en-US")} files, cold`;
    await this.#sample("find", "ms", tree, async (place) => {
      const search = [join(place, "tree"), "-type", "f", "!", "-empty"];
      return 1000 * (await timed(() => promisify(execFile)("find", search)));
    });
    await this.#firstBytes("first-byte-p99", "firstBytes", "behind open", small);
    await this.#remount();
    await this.#firstBytes("open-first-byte-p99", "openAndFirstBytes", "with open", small);
  }

  /** Measures time to first byte, with one round per directory. */
  async #firstBytes(name: string, kind: Work["kind"], how: string, small: readonly string[]) {
    const setup = `${String(smallFiles)} files of 4 KiB, cold, one at a time, ${how}`;
    for (const directory of small) {
      await this.#sample(name, "ms", setup, async (place) => {
        const path = join(place, directory);
        return percentile(await this.#run({ kind, path, count: smallFiles, lanes: 1 }), 0.99);
      });
    }
  }

  async #sample(
    name: string,
    unit: string,
    setup: string,
    take: (place: string) => Promise<number>,
  ): Promise<void> {
    const { places } = this.#parts;
    const samples = this.#samples.get(name) ?? { unit, setup, ours: [], peers: [] };
    this.#samples.set(name, samples);
    samples.peers.push(await take(places.peers));
    samples.ours.push(await take(places.ours));
  }

  /** Returns operations per second. */
  async #rate(work: Omit<Work, "lane">): Promise<number> {
    return work.count / (await timed(() => this.#run(work)));
  }

  /** Divides the work among the load generators and returns their measurements. */
  async #run(work: Omit<Work, "lane">): Promise<number[]> {
    const answers = this.#parts.programs.slice(0, work.lanes).map((program, lane) => {
      program.send({ ...work, lane } satisfies Work);
      return answerOf(program);
    });
    return (await Promise.all(answers)).flat();
  }

  async #remount(): Promise<void> {
    const { daemon } = this.#parts;
    await daemon.stop();
    daemon.start();
    await daemon.ready();
  }
}

/** @throws WeirError `Internal` if the process exits without responding */
async function answerOf(program: ChildProcess): Promise<number[]> {
  const over = new AbortController();
  const events = ["message", "exit"].map((event) => once(program, event, { signal: over.signal }));
  const [answer] = (await Promise.race(events).finally(() => over.abort())) as unknown[];
  if (Array.isArray(answer)) return answer as number[];
  throw new WeirError("Internal", "Cannot measure: a program failed; see its output above");
}
