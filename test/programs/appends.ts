/**
 * Appends to small files while many readers open and read them. Every read must be a prefix of a
 * known text. Opens, tail reads and appends race far more often than in `lanes`. Arguments:
 * `DIRECTORY SECONDS SEED`.
 */
import assert from "node:assert/strict";
import { appendFile, readFile, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { bytesOf } from "../../jepsen-like/bytes/content.ts";
import { type Random, seededRandom } from "../../src/lib/clock.ts";
import { differenceOf } from "./difference.ts";

const [writerCount, readerCount] = [3, 12];
const maxBytes = { first: 100_000, appended: 20_000 };
const maxAppends = 6;

const [directory, seconds, seed] = process.argv.slice(2) as [string, string, string];
const untilMs = performance.now() + Number(seconds) * 1000;
const length = maxBytes.first + maxAppends * maxBytes.appended;
const text = bytesOf([{ noise: 1, from: 0, length }]);
const total = { appends: 0, reads: 0 };

const pathOf = (writer: number) => join(directory, `log-${writer}`);

async function write(path: string, random: Random): Promise<void> {
  let size = random.below(maxBytes.first);
  await writeFile(`${path}.new`, text.subarray(0, size));
  await rename(`${path}.new`, path);
  for (let i = random.below(maxAppends); i > 0; i--) {
    const end = size + random.below(maxBytes.appended);
    await appendFile(path, text.subarray(size, end));
    size = end;
    total.appends++;
  }
}

async function read(path: string): Promise<void> {
  const bytes = await readFile(path).catch((error: unknown) => {
    const { code, syscall } = error as NodeJS.ErrnoException;
    // The file is missing before its first version, and with libfuse 2 also between versions.
    if (code !== "ENOENT" || syscall !== "open") throw error;
  });
  if (bytes === undefined) return;
  assert.equal(differenceOf(bytes, text.subarray(0, bytes.length)), undefined);
  total.reads++;
}

async function lane(place: number): Promise<void> {
  const random = seededRandom(Number(seed) * (writerCount + readerCount) + place);
  while (performance.now() < untilMs) {
    if (place < writerCount) await write(pathOf(place), random);
    else await read(pathOf(random.below(writerCount)));
  }
}

await Promise.all(Array.from({ length: writerCount + readerCount }, (_, place) => lane(place)));
process.stdout.write(`${total.appends} appends, ${total.reads} files read\n`);
