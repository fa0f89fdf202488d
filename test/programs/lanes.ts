/**
 * Runs 64 concurrent readers and writers on known content. Arguments: `DIRECTORY SECONDS SEED`.
 *
 * - Writers replace or append to their own file, and read it back.
 * - Readers read those files and must see one version, intact up to any append in progress.
 * - The rest do random reads and writes in separate regions of one shared file.
 */
import assert from "node:assert/strict";
import { type FileHandle, open, rename } from "node:fs/promises";
import { join } from "node:path";
import { bytesOf } from "../../jepsen-like/bytes/content.ts";
import { type Random, seededRandom } from "../../src/lib/clock.ts";
import { differenceOf } from "./difference.ts";

const laneCount = 64;
const maxBytes = 1 << 20;
const partBytes = 1 << 18;
/** Each version starts with the number of the noise stream that fills it. */
const headBytes = 4;

const [directory, seconds, seed] = process.argv.slice(2) as [string, string, string];
const untilMs = performance.now() + Number(seconds) * 1000;
const writerCount = laneCount / 4;
const total = { written: 0, read: 0 };
let nextNoise = 1;

const noise = (of: number, from: number, length: number) => bytesOf([{ noise: of, from, length }]);
const pathOf = (writer: number) => join(directory, `file-${writer}`);

async function write(writer: number, random: Random): Promise<void> {
  const version = nextNoise++;
  const head = Buffer.alloc(headBytes);
  head.writeUInt32LE(version);
  const path = pathOf(writer);
  const file = await open(`${path}.new`, "w");
  let size = random.below(maxBytes);
  await file.writeFile(Buffer.concat([head, noise(version, 0, size)]));
  if (random.below(4) === 0) await file.sync();
  await file.close();
  await rename(`${path}.new`, path);
  for (let i = random.below(4); i > 0; i--) {
    const more = random.below(100_000);
    const appending = await open(path, "a");
    await appending.writeFile(noise(version, size, more));
    await appending.close();
    size += more;
  }
  total.written += size;
  assert.equal(await verify(path), size, `${path}: the size of what its writer wrote`);
}

/** Reads and verifies a whole file. Returns the length of its version. */
async function verify(path: string): Promise<number> {
  const file = await open(path, "r");
  try {
    const bytes = await file.readFile();
    const size = bytes.length - headBytes;
    const version = bytes.readUInt32LE();
    const difference = differenceOf(bytes.subarray(headBytes), noise(version, 0, size));
    assert.equal(difference, undefined, `${path}, version ${version}: ${String(difference)}`);
    total.read += size;
    return size;
  } finally {
    await file.close();
  }
}

async function readOthers(random: Random): Promise<void> {
  try {
    await verify(pathOf(random.below(writerCount)));
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
  }
}

async function changePart(
  part: number,
  { random, file, known }: { random: Random; file: FileHandle; known: Buffer },
): Promise<void> {
  const from = random.below(partBytes - 1);
  const length = 1 + random.below(Math.min(30_000, partBytes - from));
  const data = noise(nextNoise++, 0, length);
  data.copy(known, from);
  await file.write(data, 0, length, part * partBytes + from);
  total.written += length;
  const { buffer, bytesRead } = await file.read(
    ...([Buffer.alloc(partBytes), 0, partBytes, part * partBytes] as const),
  );
  total.read += bytesRead;
  const isKnown = buffer.subarray(0, bytesRead).equals(known.subarray(0, bytesRead));
  assert.ok(isKnown && bytesRead >= from + length, `part ${part} of the shared file`);
}

async function lane(place: number, shared: FileHandle): Promise<void> {
  const random = seededRandom(Number(seed) * laneCount + place);
  const known = Buffer.alloc(partBytes);
  while (performance.now() < untilMs) {
    if (place < writerCount) await write(place, random);
    else if (place < laneCount / 2) await readOthers(random);
    else await changePart(place - laneCount / 2, { random, file: shared, known });
  }
}

const shared = await open(join(directory, "shared"), "w+");
await Promise.all(Array.from({ length: laneCount }, (_, place) => lane(place, shared)));
await shared.close();
const megabytes = (bytes: number) => Math.round(bytes / 1e6);
process.stdout.write(`${megabytes(total.written)} MB written, ${megabytes(total.read)} MB read\n`);
