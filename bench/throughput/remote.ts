/** The parts of `throughput` that move data over NATS, as between hosts. */
import assert from "node:assert/strict";
import { rm } from "node:fs/promises";
import { join, relative } from "node:path";
import { GetObjectCommand } from "@aws-sdk/client-s3";
import { seaweedFs, using } from "../everyday/systems.ts";
import { compare, type Figure, timed } from "../figure.ts";
import { sendAll, type SignedRequest, signerFor } from "../s3-api/load.ts";
import {
  allProcesses,
  busiestThread,
  busiestWorker,
  logged,
  medians,
  pipeRow,
  row,
} from "./figures.ts";
import { type Cost, MeteredCluster } from "./metered-cluster.ts";
import type { Part } from "./part.ts";
import { ca, certificate, measurePipe } from "./pipe.ts";
import { type Files, mib, runJob } from "./workload.ts";

const client = { shortCircuit: false };
/** The number of readers and of writers, and the size of each pool. */
const width = 8;

/** One stream on default settings, in CPU time and beside SeaweedFS. */
export function oneStream(part: Part): Promise<Figure[]> {
  const { home, bucket } = part;
  return using(new MeteredCluster(home, { client }), (weir) =>
    using(seaweedFs(join(home, "seaweedfs")), (peer) =>
      repeat(part, async (fileBytes, run, pipe) => {
        const fileIn = (root: string) => ({ paths: [join(root, `file-${run}`)], fileBytes });
        const [ours, theirs] = [fileIn(weir.mountPoint), fileIn(peer.mountPoint)];
        const cached = await weir.cache(bucket, 1, fileBytes);
        const readUfs = await measureRead(weir, cached);
        await weir.free(cached);
        const costs = {
          write: await weir.measureWrite(ours),
          read: await measureRead(weir, ours),
          random: await weir.measureRead(() => runJob({ action: "random", ...ours })),
        };
        const size = `${fileBytes / mib} MiB`;
        const setups = {
          write: `${size} and fsync, two replicas`,
          read: `${size} written through Weir`,
          random: `${costs.random.bytes / 4096} reads of 4 KiB in ${size}, 8 threads`,
        };
        const figures = [
          pipeRow("pipe", pipe),
          allProcesses("remote-write", costs.write, pipe, setups.write),
          allProcesses("remote-read", costs.read, pipe, setups.read),
          allProcesses("remote-read-ufs", readUfs, pipe, `${size} cached from a bucket`),
          allProcesses("remote-random", costs.random, pipe, setups.random),
        ];
        for (const action of ["write", "read", "random"] as const) {
          const { seconds: value } = await runJob({ action, ...theirs });
          const time = row(`remote-${action}-seconds`, costs[action].seconds, "s", setups[action]);
          const name = "SeaweedFS, one replica, no TLS";
          figures.push(compare(time, { name, value, lowerIsBetter: true }));
        }
        for (const path of [...ours.paths, ...theirs.paths]) await rm(path);
        return figures;
      }),
    ),
  );
}

/** The busiest threads with eight streams and pools of eight. Each stream has its own file. */
export function manyStreams(part: Part): Promise<Figure[]> {
  const settings = {
    client: { ...client, dataThreads: width },
    worker: { dataThreads: width },
    // A pass is over before processes that it starts are ready.
    gateway: { ...certificate, processes: width, minProcesses: width },
  };
  return using(new MeteredCluster(part.home, settings), (weir) =>
    repeat(part, async (bytes, run, pipe) => {
      const fileBytes = bytes / 4;
      const cached = await weir.cache(part.bucket, width, fileBytes);
      const paths = cached.paths.map((_, file) => join(weir.mountPoint, `file-${run}-${file}`));
      const gets = await measureGets(weir, cached);
      const readUfs = await measureRead(weir, cached);
      await weir.free(cached);
      const costs = {
        "readers-ufs": readUfs,
        writers: await weir.measureWrite({ paths, fileBytes }),
        readers: await measureRead(weir, { paths, fileBytes }),
      };
      for (const path of paths) await rm(path);
      const setup = `${width} × ${fileBytes / mib} MiB`;
      return [
        pipeRow("pipe-threads", pipe),
        ...Object.entries(costs).flatMap(([name, cost]) => [
          allProcesses(name, cost, pipe, setup),
          busiestThread(`${name}-mount-thread`, cost, pipe, "mount"),
          ...busiestWorker(name, cost, pipe),
        ]),
        allProcesses("gets", gets, pipe, `${setup}, S3 over HTTPS`),
        busiestThread("gets-gateway-thread", gets, pipe, "gateway"),
      ];
    }),
  );
}

/** Returns the medians of the runs. A smaller run before them lets V8 compile the servers. */
async function repeat(
  { bytes, runs }: Part,
  measure: (bytes: number, run: number, pipe: number) => Promise<Figure[]>,
): Promise<Figure[]> {
  await measure(bytes / 4, 0, Number.NaN);
  const figures: Figure[] = [];
  for (let run = 1; run <= runs; run++) {
    figures.push(...logged(await measure(bytes, run, await measurePipe())));
  }
  return medians(figures);
}

function measureRead(weir: MeteredCluster, files: Files): Promise<Cost> {
  return weir.measureRead(() => runJob({ action: "read", ...files }));
}

async function measureGets(weir: MeteredCluster, { paths, fileBytes }: Files): Promise<Cost> {
  const server = { ...(await weir.s3Server()), ca };
  const sign = signerFor(server);
  const requests: SignedRequest[] = [];
  for (const path of paths) {
    const [Bucket, ...names] = relative(weir.mountPoint, path).split("/");
    const command = new GetObjectCommand({ Bucket, Key: names.join("/") });
    requests.push(await sign((sdk) => sdk.send(command)));
  }
  const bytes = paths.length * fileBytes;
  const get = async () => assert.equal(await sendAll(server, requests, width), bytes);
  // This connects the gateway's processes to the workers, as the cold pass has done for the mount.
  await get();
  return weir.measureRead(async () => ({ bytes, seconds: await timed(get) }));
}
