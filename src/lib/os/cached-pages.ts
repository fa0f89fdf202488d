/** Asks the kernel how much of a file is in its page cache. Source: cachestat(2), Linux 6.5. */
import { promisify } from "node:util";

/** The same on all architectures that Node supports. */
const cachestatNumber = 451;

let calls: ReturnType<typeof load> | undefined;

async function load() {
  const { default: koffi } = await import("koffi");
  const library = koffi.load(null);
  const syscall = library.func("long syscall(long, long, void *, void *, long)");
  return {
    // The call takes time in proportion to the file, so it runs in the thread pool.
    syscall: promisify(syscall.async) as (...args: unknown[]) => Promise<number>,
    pageBytes: library.func("int getpagesize()")() as number,
  };
}

/**
 * Returns how many of the bytes [from, to) of an open file are not in memory, in whole pages. `from`
 * is a page boundary. That is all of them if the kernel cannot tell, or koffi is not installed.
 */
export async function uncachedBytes(
  descriptor: number,
  { from, to }: { readonly from: number; readonly to: number },
): Promise<number> {
  const length = to - from;
  if (process.platform !== "linux") return length;
  try {
    const { syscall, pageBytes } = await (calls ??= load());
    // A `cachestat_range` and a `cachestat`. They share a buffer, which outlives the call.
    const words = new BigUint64Array(new ArrayBuffer(7 * 8));
    words.set([BigInt(from), BigInt(length)]);
    if ((await syscall(cachestatNumber, descriptor, words, words.subarray(2), 0)) !== 0)
      return length;
    return (Math.ceil(length / pageBytes) - Number(words[2])) * pageBytes;
  } catch {
    return length;
  }
}
