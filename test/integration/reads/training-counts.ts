/** Limits what an ordinary user's reads of small files cost the bucket and the masters. */
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { chmod, mkdir, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { shortEarlyReadBytes } from "../../../src/blocks/pages.ts";
import { connect } from "../../../src/client/sdk.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { refreshAheadShare } from "../../../src/master/handlers/context.ts";
import {
  bytesOf,
  type ReadCase,
  readCases,
  shuffled,
  wholeFiles,
} from "../../support/read-costs/cases.ts";
import { contentOf, keyOf } from "../../support/servers/synthetic-bucket.ts";
import { configOfUser } from "../../support/users.ts";
import type { Costs, CountedCluster } from "./counted-cluster.ts";

const uid = 4321;
const { flat } = readCases;
// Fewer files than in the benchmark, for CI's time. Fixed costs then weigh more in each limit.
const sample = wholeFiles(readCases.sample.set, 300);
const crowdedSample = wholeFiles(readCases.sample.set, 640);
const epoch = wholeFiles({ ...readCases.epoch.set, files: 1500 });
const agedSample = wholeFiles(readCases.sample.set, 40);
const minAgeMs = 15_000;

/** The two ways in which an ordinary user reads through FUSE. */
const mounts = { "root's mount": { uid }, "a user's mount": { at: "user-mnt" } };

type Where = keyof typeof mounts;
type Limits = Partial<Record<"requests" | "get" | "entries" | "calls", number>>;

function assertPerFile(costs: Costs, { reads }: ReadCase, limits: Limits): void {
  const details = `${reads.length} files cost ${JSON.stringify(costs)}`;
  if (process.env.WEIR_TEST_VERBOSE) console.log(details);
  for (const [name, limit] of Object.entries(limits)) {
    const each = costs[name as keyof Limits] / reads.length;
    assert.ok(each <= limit, `${name}: ${each.toFixed(3)} per file, over ${limit}; ${details}`);
  }
}

function assertCold(costs: Costs, each: ReadCase, limits: Limits): void {
  assert.ok(costs.get >= each.reads.length, `not cold: ${JSON.stringify(costs)}`);
  assertPerFile(costs, each, limits);
}

/** Declares the tests of a cold and a cached pass. `onEpoch` gets the name of the epoch's mount. */
function describePasses(world: CountedCluster, where: Where, onEpoch?: (name: string) => void) {
  if (where === "a user's mount") before(() => world.mountWithToken("user-mnt", uid));

  for (const [title, each, requests] of [
    ["epoch", epoch, 1.1],
    ["flat", flat, 1.1],
    ["sample", sample, 2.1],
  ] as const) {
    it(`${title} on ${where}: ${requests} requests per file, then 0.05 calls to masters`, async () => {
      const name = await world.attach(each.set);
      const pass = () => world.costsOf(() => world.read(name, each, mounts[where]));
      const [cold, cached] = [await pass(), await pass()];
      if (each === epoch) onEpoch?.(name);
      assertCold(cold, each, { requests });
      assertPerFile(cached, each, { get: 0, calls: 0.05 });
    });
  }
}

/** Declares the tests that every CI run has. The cluster's sync interval must outlast them. */
export function describeTrainingCounts(world: CountedCluster, where: Where): void {
  /** The first epoch. It ages while the other tests run. */
  let aging: { name: string; sinceMs: number } | undefined;

  describePasses(world, where, (name) => (aging = { name, sinceMs: performance.now() }));

  it("64 readers: 0.25 log entries per cold file", async () => {
    const name = await world.attach(crowdedSample.set);
    const costs = await world.costsOf(() => world.read(name, crowdedSample, { uid, readers: 64 }));
    assertCold(costs, crowdedSample, { entries: 0.25 });
  });

  it("from a list: 1.1 requests and 0.05 log entries per file", async () => {
    const name = await world.attach(epoch.set);
    const paths = shuffled(epoch.reads, 0).map(({ file }) => `/${name}/${keyOf(epoch.set, file)}`);
    const costs = await world.costsOf(() => world.loadList(paths, uid));
    assertCold(costs, epoch, { requests: 1.1, entries: 0.05 });
    assert.equal((await world.read(name, epoch, { uid })).get, 0);
  });

  it("announced to the mount: 2.1 requests and 0.1 calls of the mount per cold file", async () => {
    const name = await world.attach(sample.set);
    const keys = sample.reads.map(({ file }) => keyOf(sample.set, file));
    const costs = await world.costsOf(async () => {
      await world.announce(name, keys, mounts[where]);
      return world.read(name, sample, mounts[where]);
    });
    const methods = ["resolveFiles", "lookup", "getStatus", "layout", "list"];
    const calls = methods.reduce((sum, method) => sum + (costs.byMethod[method] ?? 0), 0);
    assertCold({ ...costs, calls }, sample, { requests: 2.1, calls: 0.1 });
  });

  it("announces only files that the caller may read, below the directory", async () => {
    const root = join(world.cluster.directory, "mnt");
    await mkdir(join(root, "closed"), 0o755);
    const name = await world.attach(sample.set, "--read-only", "/closed");
    await chmod(join(root, "closed"), 0o700);
    const path = `closed/${name}/${keyOf(sample.set, 0)}`;
    await symlink("/", join(root, "top"));
    await writeFile(join(root, "private"), "", { mode: 0o600 });
    const announce = (...paths: string[]) => world.announce("", paths, mounts[where]);
    await assert.rejects(announce("../private"), /Invalid argument/);
    // The kernel may hide these names from the caller, so none has an error of its own.
    await announce("private", "private/below", "missing", "top", path);
    await chmod(join(root, "closed"), 0o755);
    await announce(`top/${path}`);
    assert.equal((await world.takeCounts()).bytes, 0);
    await announce(path);
    assert.notEqual((await world.takeCounts()).bytes, 0);
  });

  it("announces no private file in a directory that the caller may search", async () => {
    const metadata = { "weir-mode": "600", "weir-uid": "0", "weir-gid": "0" };
    const set = { files: 1, perDirectory: 1, fileBytes: 4 * shortEarlyReadBytes, metadata };
    await world.announce("", [`${await world.attach(set)}/${keyOf(set, 0)}`], mounts[where]);
    // The request that reveals the mode may bring the file's start.
    const { bytes } = await world.takeCounts();
    assert.ok(bytes <= shortEarlyReadBytes, `${bytes} bytes were fetched`);
  });

  it("a reader that stops after 5 %: 4 bytes fetched per byte", async () => {
    const { set } = readCases.epoch;
    const start = wholeFiles(set, set.files / 20);
    const counts = await world.read(await world.attach(set), start, { uid });
    const ratio = counts.bytes / bytesOf(start.reads);
    assert.ok(ratio >= 1 && ratio <= 4, `${ratio} bytes per byte: ${JSON.stringify(counts)}`);
  });

  it("aged epoch: 0.02 requests per file", async () => {
    const name = aging?.name ?? (await world.attach(epoch.set));
    if (aging === undefined) await world.read(name, epoch, mounts[where]);
    const sinceMs = aging?.sinceMs ?? performance.now();
    await sleep(Math.max(0, sinceMs + minAgeMs - performance.now()));
    // All metadata is older than this interval, which is longer on a slower machine.
    const interval = `${Math.floor((0.9 * (performance.now() - sinceMs)) / 1000)}s`;
    await world.command("policy", "set", `/${name}`, "--sync-interval", interval);
    const costs = await world.costsOf(() => world.read(name, epoch, mounts[where]));
    assert.ok(costs.list > 0, "the metadata had not aged");
    assertPerFile(costs, epoch, { get: 0, requests: 0.02 });
  });
}

/**
 * Returns the costs of a pass in which all metadata expires exactly once, or undefined if the machine
 * was too slow for this sync interval. Shortening the interval later would release the leases.
 */
async function costsOfAgedSample(
  world: CountedCluster,
  seconds: number,
): Promise<Costs | undefined> {
  const name = await world.attach(agedSample.set);
  await world.command("policy", "set", `/${name}`, "--sync-interval", `${seconds}s`);
  const read = () => world.read(name, agedSample, { uid });
  // Names that are used late in their interval are refreshed ahead.
  const isTooLate = (sinceMs: number) =>
    world.lastPassEndedMs - sinceMs > refreshAheadShare * 1000 * seconds;
  const coldMs = performance.now();
  // The second pass caches the names that were looked up before the lease was granted.
  await read();
  await read();
  if (isTooLate(coldMs)) return undefined;
  await sleep(1000 * seconds);
  // A directory's request is answered only after that for its file has arrived.
  const [arrivals, seen] = [new EventEmitter().setMaxListeners(0), new Set<string>()];
  world.bucket.gate = (path) => {
    const [directory, file] = path.split("/");
    if (!directory || seen.has(directory)) return undefined;
    if (!file) return once(arrivals, directory);
    seen.add(directory);
    arrivals.emit(directory);
    return undefined;
  };
  const agedMs = performance.now();
  const costs = await world.costsOf(read).finally(() => (world.bucket.gate = undefined));
  return isTooLate(agedMs) ? undefined : costs;
}

/** Declares the tests for which not every CI run has time. */
export function describeFurtherCounts(world: CountedCluster, where: Where): void {
  describePasses(world, where);

  it("from a list with the SDK: the same, and no call per file", async () => {
    const name = await world.attach(epoch.set);
    const files = shuffled(epoch.reads, 0).map(({ file }) => file);
    const paths = files.map((file) => `/${name}/${keyOf(epoch.set, file)}`);
    const { token } = (await configOfUser(world.cluster, { uid })).security;
    const weir = await connect({ configFile: world.cluster.configPath, token });
    const readAll = async () => {
      for await (const { bytes, error } of weir.readFiles(paths))
        assert.ok(bytes && contentOf(files.shift()!, 0, epoch.set.fileBytes).equals(bytes), error);
      return world.takeCounts();
    };
    const costs = await world.costsOf(readAll).finally(() => weir.close());
    assert.deepEqual(files, []);
    assertCold(costs, epoch, { requests: 1.1, entries: 0.05 });
    assert.equal(costs.byMethod["resolve"] ?? costs.byMethod["layout"], undefined);
  });

  it("aged sample: one lookup and one round trip to the bucket per file", async () => {
    let costs: Costs | undefined;
    for (const seconds of [4, 16, 64]) costs ??= await costsOfAgedSample(world, seconds);
    assert.ok(costs, "the passes outlasted every sync interval");
    assert.ok(costs.requests > agedSample.reads.length, `not aged: ${JSON.stringify(costs)}`);
    // The directories above the sample expire too.
    assertPerFile(costs, agedSample, { get: 0, requests: 2.25 });
    assertPerFile({ ...costs, calls: costs.byMethod["lookup"]! }, agedSample, { calls: 1.5 });
  });
}
