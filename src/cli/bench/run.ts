/**
 * Benchmarks file I/O in a directory, using ordinary system calls.
 *
 * Invariant: all files are created in one new subdirectory, which is removed even if the run fails.
 */
import { mkdtemp, rm, stat, statfs, unlink } from "node:fs/promises";
import { join } from "node:path";
import { rethrowAs, toWeirError, WeirError } from "../../lib/errors.ts";
import { bytesText } from "../../lib/bytes-text.ts";
import { dropPageCache, type PageCache } from "./page-cache.ts";
import { FileTester, newPattern, type TestFile } from "./test-files.ts";

export interface BenchSettings {
  /** Size of each large file in bytes. Each of the `parallel` streams writes one large file. */
  readonly largeSize: number;
  readonly smallSize: number;
  readonly smallCount: number;
  readonly parallel: number;
}

export interface Measurement {
  readonly name: string;
  readonly files: number;
  readonly bytes: number;
  readonly durationMs: number;
  /** Median and 99th percentile of the time per file. */
  readonly p50Ms: number;
  readonly p99Ms: number;
}

export interface BenchResult extends BenchSettings {
  readonly directory: string;
  readonly pageCache: PageCache;
  readonly tests: readonly Measurement[];
}

interface BenchControl {
  readonly signal: AbortSignal;
  /** Reports the bytes written and read so far. */
  readonly onProgress: (doneBytes: number, totalBytes: number) => void;
}

type Action = (file: TestFile, tester: FileTester) => Promise<unknown>;

/**
 * Runs the benchmark in `directory` and returns its measurements.
 * @throws WeirError `NoSpace` if the test files do not fit; `Corrupt` if they read back wrong; any
 *   file system error; the abort reason if cancelled
 */
export async function runBench(
  directory: string,
  settings: BenchSettings,
  control: BenchControl,
): Promise<BenchResult> {
  try {
    await requireSpace(directory, totalBytesOf(settings));
    const scratch = await mkdtemp(join(directory, "weir-bench-"));
    const measured = await runTests(scratch, settings, control).finally(() =>
      rm(scratch, { recursive: true, force: true }).catch(
        rethrowAs(`Cannot remove the test files in "${scratch}"`),
      ),
    );
    return { directory, ...settings, ...measured };
  } catch (error) {
    throw toWeirError(error, `Cannot benchmark "${directory}"`);
  }
}

function totalBytesOf({ largeSize, smallSize, smallCount, parallel }: BenchSettings): number {
  return largeSize * parallel + smallSize * smallCount;
}

async function requireSpace(directory: string, bytes: number): Promise<void> {
  const { blocks, bavail, bsize } = await statfs(directory);
  // Some FUSE file systems report no size at all.
  if (blocks === 0 || bytes <= bavail * bsize) return;
  throw new WeirError(
    "NoSpace",
    `Cannot benchmark "${directory}": the files need ${bytesText(bytes)}, but only ` +
      `${bytesText(bavail * bsize)} is free. Hint: lower --large-size or --small-count`,
  );
}

async function runTests(
  scratch: string,
  settings: BenchSettings,
  { signal, onProgress }: BenchControl,
) {
  const { largeSize, smallSize, smallCount, parallel } = settings;
  const pattern = newPattern();
  const testers = Array.from({ length: parallel }, () => new FileTester(pattern));
  const all = Array.from({ length: parallel + smallCount }, (_, id) => ({
    id,
    path: join(scratch, String(id)),
    size: id < parallel ? largeSize : smallSize,
  }));
  const [large, small] = [all.slice(0, parallel), all.slice(parallel)];
  const tests: Measurement[] = [];
  let doneBytes = 0;
  const onChunk = (bytes: number) => {
    signal.throwIfAborted();
    doneBytes += bytes;
    onProgress(doneBytes, 2 * totalBytesOf(settings));
  };
  const test = async (name: string, files: readonly TestFile[], action: Action) => {
    const bytesBefore = doneBytes;
    const times = await timeEach(files, testers, (file, tester) => {
      signal.throwIfAborted();
      return action(file, tester);
    });
    tests.push({ name, files: files.length, bytes: doneBytes - bytesBefore, ...times });
  };

  await test("write large", large, (file, tester) => tester.write(file, onChunk));
  await test("write small", small, (file, tester) => tester.write(file, onChunk));
  const pageCache = await dropPageCache(
    all.map(({ path }) => path),
    signal,
  );
  await test("read large", large, (file, tester) => tester.verify(file, onChunk));
  await test("read small", small, (file, tester) => tester.verify(file, onChunk));
  await test("stat", small, ({ path }) => stat(path));
  await test("delete", small, ({ path }) => unlink(path));
  return { pageCache, tests };
}

/**
 * Runs `action` on the files concurrently and times it. After an error, waits for the running
 * actions to finish, so that the caller can safely delete the files.
 */
async function timeEach(
  files: readonly TestFile[],
  testers: readonly FileTester[],
  action: Action,
) {
  const timesMs: number[] = [];
  const errors: unknown[] = [];
  let next = 0;
  const stream = async (tester: FileTester) => {
    while (next < files.length && errors.length === 0) {
      const fileStartMs = performance.now();
      await action(files[next++]!, tester);
      timesMs.push(performance.now() - fileStartMs);
    }
  };
  const startMs = performance.now();
  await Promise.all(
    testers.map((each) => stream(each).catch((error: unknown) => errors.push(error))),
  );
  const durationMs = performance.now() - startMs;
  if (errors.length > 0) throw errors[0];
  timesMs.sort((a, b) => a - b);
  const percentile = (share: number) => timesMs[Math.ceil(share * timesMs.length) - 1]!;
  return { durationMs, p50Ms: percentile(0.5), p99Ms: percentile(0.99) };
}
