/**
 * `stream`: compares block streaming between a worker (tmpfs tier) and a remote client with plain
 * NATS messages of the same size on the same server. Each endpoint is a separate process. Rounds
 * alternate, and the median is reported.
 *
 * Weir's extra work is flow control, a CRC per chunk and file I/O. CPU time covers all three
 * processes.
 */
import { setMaxListeners } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { NatsConnection } from "nats";
import { createBlockClient } from "../src/blocks/client.ts";
import type { BlockConnection } from "../src/blocks/nats-connection/connection.ts";
import type { BlockClient, BlockRead, BlockFileId } from "../src/blocks/types.ts";
import { WeirClient } from "../src/client/client.ts";
import { WeirError } from "../src/lib/errors.ts";
import type { WorkerId, WriteId } from "../src/lib/ids.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import type { FileLayout } from "../src/rpc/protocol/types/layouts.ts";
import { openPool } from "../test/support/block-connection.ts";
import { ControlledProcess, LocalCluster } from "../test/support/local-cluster.ts";
import { buildForBench } from "./build.ts";
import { compare, type Figure, figure, percentile } from "./figure.ts";
import type { BenchOptions } from "./options.ts";
import { connectBare, peerSubject, sendAll, source } from "./nats-peer.ts";
import { cpuUs, memoryOf } from "./process-figures.ts";
import { BlockTokens } from "../src/security/block-tokens.ts";
import { systemClock } from "../src/lib/clock.ts";
import { Keyring } from "../src/security/keyring.ts";

/** The worker's quota fits this file and a second one being written. */
const fileBytes = 128 * 1024 * 1024;
const rounds = 7;
/** Bytes per write call. */
const writtenBytes = 1024 * 1024;
/** Size and counts of the time-to-first-byte reads. The first reads are a warm-up. */
const smallReadBytes = 64 * 1024;
const firstBytes = 1000;
const warmFirstBytes = 500;
const slowReaders = 256;
const { signal } = new AbortController();
setMaxListeners(0, signal);

export async function run(_options: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const directory = await mkdtemp("/dev/shm/weir-bench-stream-");
  const cluster = await LocalCluster.start({
    directory,
    masters: 1,
    workers: 1,
    overrides: { client: { writeType: "MUST_CACHE", writeReplicas: 1 } },
  });
  const program = fileURLToPath(new URL("nats-peer.ts", import.meta.url));
  const peer = new ControlledProcess({
    name: "peer",
    command: process.execPath,
    args: ["--import", "tsx", program, cluster.configPath],
    logPath: join(directory, "peer.log"),
    environment: {},
  });
  const pool = openPool(cluster.config, cluster.credentials());
  let nats: NatsConnection | undefined;
  try {
    peer.start();
    await peer.ready();
    // Connect sequentially, because the NATS client's transport setting is global.
    const worker = (await cluster.workers[0]!.ready())["worker"] as WorkerId;
    const connection = await pool.connect(worker, 20_000);
    const bare = await connectBare(cluster.config, "client");
    nats = bare.nats;
    const { clusterName } = cluster.config;
    const blocks = createBlockClient(pool, { clusterName, logger: silentLogger });
    const file = await writeFile(cluster);
    return await new Stream({ cluster, peer, connection, blocks, ...bare, file }).measure();
  } finally {
    await nats?.close();
    await pool.close();
    await peer.kill();
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  }
}

/** Writes a file that exists only on the worker. */
async function writeFile({ config }: LocalCluster): Promise<FileLayout> {
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
  try {
    const chunk = Buffer.alloc(1024 * 1024, 7);
    const chunks = Array.from({ length: fileBytes / chunk.length }, () => chunk);
    const { inode } = await client.writeFile("/large", chunks);
    const { layout } = await client.masters.call(
      masterApi.layout,
      { inode, offset: 0, length: fileBytes, consistency: "linearizable" },
      { deadlineMs: 10_000, idempotent: true },
    );
    return layout;
  } finally {
    await client.close();
  }
}

interface Parts {
  readonly cluster: LocalCluster;
  readonly peer: ControlledProcess;
  readonly connection: BlockConnection;
  readonly blocks: BlockClient;
  readonly nats: NatsConnection;
  /** The connection id of `nats`. */
  readonly id: string;
  readonly file: FileLayout;
}

/** Duration and total CPU time of one transfer. */
interface Cost {
  readonly seconds: number;
  readonly us: number;
}

class Stream {
  readonly #parts: Parts;
  readonly #worker: WorkerId;
  readonly #reads: readonly BlockRead[];

  constructor(parts: Parts) {
    this.#parts = parts;
    const { segments, status, tokens } = parts.file;
    this.#worker = segments[0]!.locations[0]!;
    this.#reads = segments.map(({ block }) => ({
      blockFile: { inode: status.inode, writeId: block!.writeId },
      blockIndex: block!.blockIndex,
      blockLength: block!.length,
      offset: 0,
      length: block!.length,
      cache: false,
      token: tokens?.find(({ grants }) => grants.some((each) => each.writeId === block!.writeId)),
    }));
  }

  async measure(): Promise<Figure[]> {
    const messageBytes = this.#parts.connection.maxChunkBytes;
    const peer = `bare NATS client over TLS, messages of ${String(messageBytes / 1024)} KiB`;
    const size = `${String(fileBytes / 2 ** 20)} MiB, tier on tmpfs, one stream, median of ${String(rounds)} rounds`;
    const row = (name: string, value: number, unit: string, setup: string) =>
      figure("stream", name, value, unit, setup);
    const rows: Figure[] = [];
    const ways = [
      [
        "read",
        "cpu-per-gb",
        () => this.#read(),
        () => this.#peerRead(Math.ceil(fileBytes / messageBytes), messageBytes),
      ],
      ["write", "cpu-per-gb-write", () => this.#write(), () => this.#peerWrite(messageBytes)],
    ] as const;
    for (const [name, cpuName, ours, theirs] of ways) {
      const [our, their] = await this.#inTurn(ours, theirs);
      const rate = ({ seconds }: Cost) => fileBytes / 1e6 / seconds;
      const cpu = ({ us }: Cost) => us / 1e6 / (fileBytes / 1e9);
      rows.push(
        compare(row(name, rate(our), "MB/s", size), { name: peer, value: rate(their) }),
        compare(row(cpuName, cpu(our), "s", `${size}; client, worker and server`), {
          name: peer,
          value: cpu(their),
          lowerIsBetter: true,
        }),
      );
    }
    const [ourTimes, theirTimes] = await this.#firstBytes();
    const idle = `${String(firstBytes)} reads of ${String(smallReadBytes / 1024)} KiB, one at a time`;
    for (const [name, part] of [
      ["first-byte-p50", 0.5],
      ["first-byte-p99", 0.99],
    ] as const) {
      rows.push(
        compare(row(name, percentile(ourTimes, part), "ms", idle), {
          name: "bare NATS client, one message",
          value: percentile(theirTimes, part),
          lowerIsBetter: true,
        }),
      );
    }
    rows.push(row("worker-resident", await this.#besideSlowReaders(), "MiB", slow));
    return rows;
  }

  /** Runs both transfers alternately and returns their median costs. */
  async #inTurn(ours: () => Promise<void>, theirs: () => Promise<void>): Promise<[Cost, Cost]> {
    const costs: [Cost[], Cost[]] = [[], []];
    // The first round warms up both.
    for (let round = 0; round <= rounds; round++) {
      for (const [place, way] of [ours, theirs].entries()) {
        const cost = await this.#cost(way);
        if (round > 0) costs[place]!.push(cost);
      }
    }
    return costs.map((all) => ({
      seconds: percentile(
        all.map(({ seconds }) => seconds),
        0.5,
      ),
      us: percentile(
        all.map(({ us }) => us),
        0.5,
      ),
    })) as [Cost, Cost];
  }

  async #cost(way: () => Promise<void>): Promise<Cost> {
    const { cluster, peer } = this.#parts;
    const pids = [
      process.pid,
      cluster.workers[0]!.natsServer!.pid,
      cluster.workers[0]!.pid!,
      peer.pid!,
    ];
    const spent = async () =>
      (await Promise.all(pids.map(cpuUs))).reduce((sum, each) => sum + each, 0);
    const before = await spent();
    const begin = performance.now();
    await way();
    const seconds = (performance.now() - begin) / 1000;
    return { seconds, us: (await spent()) - before };
  }

  async #read(): Promise<void> {
    let received = 0;
    for (const read of this.#reads) {
      for await (const chunk of this.#parts.blocks.read(this.#worker, read, { signal })) {
        received += chunk.length;
      }
    }
    if (received !== fileBytes)
      throw new WeirError("Internal", `Wrong read length: ${String(received)} bytes`);
  }

  async #peerRead(count: number, bytes: number): Promise<void> {
    const { nats, id } = this.#parts;
    const inbox = `weir.weir.r.${id}.${String(performance.now()).replace(".", "-")}`;
    await new Promise<void>((resolve) => {
      let received = 0;
      nats.subscribe(inbox, {
        max: count,
        callback: () => {
          received += 1;
          if (received === count) resolve();
        },
      });
      nats.publish(peerSubject("send", id), JSON.stringify({ count, bytes }), { reply: inbox });
    });
  }

  async #write(): Promise<void> {
    const { blocks, file, cluster } = this.#parts;
    // The write is aborted at the end, so the masters never see this id.
    const writeId = (2 ** 40 + Math.floor(performance.now())) as WriteId;
    const blockFile: BlockFileId = { inode: file.status.inode, writeId };
    const { clusterId } = await cluster.initialize();
    // Sign the token as a master would, because only the transfer is measured.
    const origin = () => ({ clusterId });
    const tokens = BlockTokens.of(
      cluster.config,
      Keyring.open(cluster.config),
      systemClock,
      origin,
    );
    const grants = [{ ...blockFile, size: 0, ufs: undefined }];
    const token = tokens?.issue({ mode: "write", owner: "bench", grants });
    const options = { resumeAt: 0, token, signal };
    const writer = await blocks.openBlockFile([this.#worker], blockFile, options);
    for (let at = 0; at < fileBytes; at += writtenBytes) {
      const from = at % source.length;
      await writer.write(source.subarray(from, from + writtenBytes));
    }
    await writer.flush({ sync: false });
    await writer.close({ keep: false });
  }

  async #peerWrite(bytes: number): Promise<void> {
    const { nats, id } = this.#parts;
    const options = { noMux: true, reply: `weir.weir.r.${id}.taken`, timeout: 10_000 };
    const taken = async () =>
      Number((await nats.request(peerSubject("taken", id), "", options)).string());
    const count = Math.ceil(fileBytes / bytes);
    const before = await taken();
    await sendAll(nats, peerSubject("take", id), { count, bytes });
    // The request is ordered after the messages, so its response counts all of them.
    if ((await taken()) !== before + count)
      throw new WeirError("Internal", "The baseline transfer lost data");
  }

  /** Returns time-to-first-byte samples for Weir and the peer, measured alternately. */
  async #firstBytes(): Promise<[number[], number[]]> {
    const times: [number[], number[]] = [[], []];
    for (let i = 0; i < warmFirstBytes + firstBytes; i++) {
      const of = this.#reads[i % this.#reads.length]!;
      const offset = (i * smallReadBytes) % (of.blockLength - smallReadBytes);
      const begin = performance.now();
      const request = { ...of, offset, length: smallReadBytes };
      const reader = this.#parts.blocks.read(this.#worker, request, { signal });
      const iterator = reader[Symbol.asyncIterator]();
      await iterator.next();
      const between = performance.now();
      await iterator.return?.();
      const peerBegin = performance.now();
      await this.#peerRead(1, smallReadBytes);
      if (i < warmFirstBytes) continue;
      times[0].push(between - begin);
      times[1].push(performance.now() - peerBegin);
    }
    return times;
  }

  /** Measures the worker's memory while many readers stall after one chunk. */
  async #besideSlowReaders(): Promise<number> {
    const readers = Array.from({ length: slowReaders }, (_, i) => {
      const read = this.#reads[i % this.#reads.length]!;
      return this.#parts.blocks.read(this.#worker, read, { signal })[Symbol.asyncIterator]();
    });
    await Promise.all(readers.map((each) => each.next()));
    const { resident } = await memoryOf(this.#parts.cluster.workers[0]!.pid!);
    for (const each of readers) await each.return?.();
    return resident;
  }
}

const slow = `whole process, beside ${String(slowReaders)} streams whose readers have stalled`;
