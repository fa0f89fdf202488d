/**
 * Reads bytes that are in the page cache without a trip to libuv's threads, which costs more than a
 * small read. Sources: cachestat(2), which needs Linux 6.5, and RWF_NOWAIT in preadv2(2).
 *
 * Invariant: the call never waits for data from the disk. RWF_NOWAIT alone would start read-ahead
 * after a miss, and a hung disk can block that. cachestat alone counts pages that are still loading.
 */

/** The same on x86-64 and arm64. */
const cachestatCall = 451;
const noWait = 0x8;

/** Fills `target` from `position` of an open file. After false, `target` holds garbage. */
export type CachedRead = (descriptor: number, target: Uint8Array, position: number) => boolean;

let loading: Promise<CachedRead> | undefined;

/** The result always returns false if the kernel, the file system or `koffi` lacks support. */
export function loadCachedRead(): Promise<CachedRead> {
  return (loading ??= load().catch((): CachedRead => () => false));
}

async function load(): Promise<CachedRead> {
  if (process.platform !== "linux" || !process.arch.endsWith("64")) return () => false;
  const { default: koffi } = await import("koffi");
  const library = koffi.load(null);
  const syscall = library.func("long syscall(long, long, const void *range, void *counts, long)");
  const preadv2 = library.func("long preadv2(int, const void *vector, int, int64_t, int)");
  const pageBytes = library.func("int getpagesize()")() as number;
  const [range, counts, vector] = [2, 5, 2].map((n) => new BigUint64Array(new ArrayBuffer(8 * n)));
  return (descriptor, target, position) => {
    const { length } = target;
    range![0] = BigInt(position);
    range![1] = vector![1] = BigInt(length);
    if (syscall(cachestatCall, descriptor, range, counts, 0) !== 0) return false;
    const pages = Math.ceil((position + length) / pageBytes) - Math.floor(position / pageBytes);
    if (Number(counts![0]) < pages) return false;
    vector![0] = koffi.address(target);
    return preadv2(descriptor, vector, 1, position, noWait) === length;
  };
}
