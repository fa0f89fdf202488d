/**
 * Every case through each interface, on the default cluster. Reads are the first pass over loaded,
 * read-only files, beside the same files on a tmpfs. Writes are compared with the local disk.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { GetObjectCommand } from "@aws-sdk/client-s3";
import { contentOf, type DataSet, keyOf } from "../../test/support/servers/synthetic-bucket.ts";
import { RootlessWeir } from "../everyday/rootless.ts";
import { using } from "../everyday/systems.ts";
import { compare, type Figure, timed } from "../figure.ts";
import { mountArguments } from "../reads/systems.ts";
import { type S3Server, sendAll, type SignedRequest, signerFor } from "../s3-api/load.ts";
import { MeteredCluster } from "../throughput/metered-cluster.ts";
import { mib } from "../throughput/workload.ts";
import { type Part, repeat } from "./part.ts";
import {
  type Case,
  imagesOf,
  type Python,
  pythonAt,
  rateOf,
  rateRow,
  type Result,
  runCase,
  shardCases,
  shardsOf,
  type Sizes,
  writeCases,
} from "./workload.ts";

interface Cluster {
  readonly mountPoint: string;
  command(...args: string[]): Promise<string>;
}

/** Runs a case on the data set that is mounted as `/name`, or returns undefined if it cannot. */
type Reader = (name: string, each: Case, sizes: Sizes) => Promise<Result> | undefined;

/** The user `nobody`. fusermount3 refuses a uid that has no name. */
const ordinaryUid = 65_534;

export function asRoot(part: Part): Promise<Figure[]> {
  const find = ["scripts/python.sh", "python", "-c", "import sys; print(sys.executable)"];
  const interpreter = execFileSync("sh", find, { encoding: "utf8", stdio: ["ignore", "pipe", 2] });
  const fsspec = pythonAt(interpreter.trim(), part.home);
  return using(new MeteredCluster(part.home, {}), async (weir) => {
    const server = await weir.s3Server();
    return measure(part, weir, "root", pythonAt("python3"), {
      fsspec: (name, each, sizes) =>
        each === "mapped" ? undefined : runCase(each, `weir://${name}`, sizes, fsspec),
      s3: (name, each, sizes) => (each === "mapped" ? undefined : get(server, name, each, sizes)),
    });
  });
}

export function asUser(part: Part): Promise<Figure[]> {
  return using(new RootlessWeir(part.home, ordinaryUid), (weir) => {
    const python: Python = (program, argument) =>
      weir.asOwner("python3", join(weir.repository, program), argument);
    return measure(part, weir, "user", python, {});
  });
}

function measure(
  part: Part,
  weir: Cluster,
  user: string,
  python: Python,
  others: Readonly<Record<string, Reader>>,
): Promise<Figure[]> {
  const mount: Reader = (name, each, sizes) =>
    runCase(each, join(weir.mountPoint, name), sizes, python);

  const read = async (set: DataSet, cases: readonly Case[], sizes: Sizes) => {
    const name = part.bucket.add(set);
    const kind = cases.includes("epoch") ? "--immutable" : "--read-only";
    await weir.command(...mountArguments(part.bucket, name, [kind]));
    await weir.command("fs", "load", `/${name}`);
    await using tmpfs = await copyInMemory(set);
    const figures: Figure[] = [];
    const { get: gets } = part.bucket.counts;
    for (const [way, reader] of Object.entries({ [user]: mount, ...others })) {
      for (const each of cases) {
        const peer = { name: "tmpfs", value: rateOf(each, await runCase(each, tmpfs.path, sizes)) };
        const result = await reader(name, each, sizes);
        if (result) figures.push(compare(rateRow(`${each}-${way}`, each, result, "loaded"), peer));
      }
    }
    assert.equal(part.bucket.counts.get, gets, "a read of loaded files has asked the bucket");
    await weir.command("fs", "unmount", `/${name}`);
    return figures;
  };

  const write = async (each: Case, sizes: Sizes) => {
    const disk = await mkdtemp(join(part.home, "disk-"));
    const peer = { name: "the local disk", value: rateOf(each, await runCase(each, disk, sizes)) };
    await rm(disk, { recursive: true });
    await weir.command("fs", "mkdir", "/out");
    const result = await runCase(each, join(weir.mountPoint, "out"), sizes, python);
    await weir.command("fs", "rm", "--recursive", "/out");
    await weir.command("fs", "persist", "--wait", "/");
    return compare(rateRow(`${each}-${user}`, each, result, "two replicas, synced"), peer);
  };

  return repeat(part, async (sizes) => {
    const figures = await read(shardsOf(sizes), shardCases, sizes);
    figures.push(...(await read(imagesOf(sizes), ["epoch"], sizes)));
    for (const each of writeCases) figures.push(await write(each, sizes));
    return figures;
  });
}

async function copyInMemory(set: DataSet) {
  const path = await mkdtemp("/dev/shm/bench-node-");
  for (let file = 0; file < set.files; file++) {
    const target = join(path, keyOf(set, file));
    await mkdir(dirname(target), { recursive: true });
    await writeFile(target, contentOf(file, 0, set.fileBytes));
  }
  return { path, [Symbol.asyncDispose]: () => rm(path, { recursive: true }) };
}

/** Makes the reads of a case as GETs of the S3 API, with as many connections as it has processes. */
async function get(server: S3Server, Bucket: string, each: Case, sizes: Sizes): Promise<Result> {
  const { ranks, shardMib, images } = sizes;
  const partBytes = Math.floor(shardMib / ranks) * mib;
  const times = (length: number) => Array.from({ length }, (_, i) => i);
  const reads: { file: number; Range?: string }[] =
    each === "shared"
      ? times(ranks).map((i) => ({
          file: ranks + 1,
          Range: `bytes=${i * partBytes}-${(i + 1) * partBytes - 1}`,
        }))
      : each === "stream"
        ? [{ file: ranks }]
        : times(each === "epoch" ? images : ranks).map((file) => ({ file }));
  const sign = signerFor(server);
  const requests: SignedRequest[] = [];
  for (const { file, Range } of reads) {
    const command = new GetObjectCommand({ Bucket, Key: keyOf(imagesOf(sizes), file), Range });
    requests.push(await sign((sdk) => sdk.send(command)));
  }
  let bytes = 0;
  const connections = Math.min(reads.length, 2 * ranks);
  const seconds = await timed(async () => (bytes = await sendAll(server, requests, connections)));
  return { seconds, bytes, files: reads.length };
}
