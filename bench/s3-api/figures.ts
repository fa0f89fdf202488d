/** The S3 figures of `gateway`. Weir and MinIO take turns, and receive the same requests. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import {
  CreateBucketCommand,
  GetObjectCommand,
  ListObjectsV2Command,
  PutObjectCommand,
} from "@aws-sdk/client-s3";
import { request } from "undici";
import { compare, type Figure, figure, percentile, timed } from "../figure.ts";
import { memoryOf } from "../process-figures.ts";
import { type S3Server, sendAll, type SignedRequest, signerFor } from "./load.ts";
import { withMinio } from "./minio.ts";

const mib = 1024 * 1024;
const Bucket = "bench";
const rounds = 3;

interface Load {
  readonly prefix: string;
  readonly count: number;
  readonly size: number;
  readonly streams: number;
}

const large: Load = { prefix: "large/", count: 4, size: 64 * mib, streams: 4 };
const small: Load = { prefix: "small/", count: 3000, size: 4096, streams: 16 };
const many: Load = { prefix: "many/", count: 64, size: 16 * mib, streams: 64 };

type Workload = Awaited<ReturnType<typeof prepare>>;

/** @param untilIdle Waits for Weir's write-back, which would otherwise slow down MinIO's turn. */
export function s3Rates(
  weir: S3Server,
  untilIdle: () => Promise<unknown>,
  sizes: "all" | "large",
): Promise<Figure[]> {
  return withMinio(async (minio) => {
    const servers = [weir, minio];
    await Promise.all(servers.map(createBucket));
    const figures: Figure[] = [];
    for (const load of sizes === "all" ? [large, small] : [large]) {
      const { count, size, streams } = load;
      const sides = await Promise.all(servers.map((server) => prepare(server, load)));
      const measure = async (
        name: string,
        unit: string,
        action: keyof Workload,
        passes: number,
      ) => {
        const objects = action === "getUnread" ? count / (rounds + 1) : passes * count;
        const amount = objects * (unit === "MiB/s" ? size / mib : 1);
        const rates = sides.map((): number[] => []);
        for (let round = 0; round <= rounds; round++) {
          for (const [index, side] of sides.entries()) {
            await untilIdle();
            const seconds = await timed(async () => {
              for (let pass = 0; pass < passes; pass++) await side[action]();
            });
            rates[index]!.push(amount / seconds);
          }
        }
        // The first round warms up both sides.
        const [ours, theirs] = rates.map((values) => percentile(values.slice(1), 0.5));
        const how = action === "list" ? "pages of 1,000" : `${streams} streams`;
        const setup = `${count} × ${size / 1024} KiB, ${how}, ASYNC_THROUGH, one worker, plain HTTP`;
        const row = figure("gateway", name, ours!, unit, setup);
        figures.push(compare(row, { name: "MinIO, one drive", value: theirs! }));
      };
      if (load === large) {
        await measure("s3-put-large", "MiB/s", "put", 1);
        await measure("s3-get-large", "MiB/s", "get", 4);
      } else {
        for (const side of sides) await side.put();
        await measure("s3-get-small-first", "objects/s", "getUnread", 1);
        await measure("s3-get-small", "objects/s", "get", 2);
        await measure("s3-list", "keys/s", "list", 5);
      }
    }
    return figures;
  });
}

/** Returns the peak memory of the gateway process `pid` under many uploads, then downloads. */
export async function s3Memory(weir: S3Server, pid: number, mode: string): Promise<Figure> {
  await createBucket(weir);
  const { put, get } = await prepare(weir, many);
  await put();
  await get();
  const setup = `${many.streams} streams, PUT and GET of ${many.size / mib} MiB each`;
  return figure("gateway", `s3-resident-peak-${mode}`, (await memoryOf(pid)).peak, "MiB", setup);
}

async function createBucket(server: S3Server): Promise<void> {
  const sign = signerFor(server);
  await sendAll(server, [await sign((sdk) => sdk.send(new CreateBucketCommand({ Bucket })))], 1);
}

async function prepare(server: S3Server, { prefix, count, size, streams }: Load) {
  const sign = signerFor(server);
  const Body = randomBytes(size);
  const puts: SignedRequest[] = [];
  const gets: SignedRequest[] = [];
  for (let index = 0; index < count; index++) {
    const object = { Bucket, Key: `${prefix}${index}` };
    puts.push(await sign((sdk) => sdk.send(new PutObjectCommand({ ...object, Body }))));
    gets.push(await sign((sdk) => sdk.send(new GetObjectCommand(object))));
  }
  const list = async () => {
    let keys = 0;
    let ContinuationToken: string | undefined;
    do {
      const command = new ListObjectsV2Command({ Bucket, Prefix: prefix, ContinuationToken });
      const { path, headers } = await sign((sdk) => sdk.send(command));
      const page = await (await request(server.endpoint + path, { headers })).body.text();
      keys += page.split("<Key>").length - 1;
      ContinuationToken = /<NextContinuationToken>([^<]+)/.exec(page)?.[1];
    } while (ContinuationToken !== undefined);
    assert.equal(keys, count);
  };
  const unread = [...gets];
  return {
    /** Reads the next share of the objects, which the gateway has not cached yet. */
    getUnread: () => sendAll(server, unread.splice(0, count / (rounds + 1)), streams),
    put: () => sendAll(server, puts, streams),
    get: async () => assert.equal(await sendAll(server, gets, streams), count * size),
    list,
  };
}
