/** The system calls for memory mappings, which Node lacks. They run on libuv's threads. */
import { loadCLibrary } from "./libc.ts";

export const protection = { none: 0, read: 1 };
export const mapFlag = { shared: 0x1, private: 0x2, fixed: 0x10, anonymous: 0x20 };

export type MemoryMaps = Awaited<ReturnType<typeof load>>;
let loading: Promise<MemoryMaps | undefined> | undefined;

/** Returns undefined if this is not Linux, or `koffi` is missing. Each call returns -1 on failure. */
export async function memoryMaps(): Promise<MemoryMaps | undefined> {
  if (process.platform !== "linux") return undefined;
  return await (loading ??= load().catch(() => undefined));
}

async function load() {
  const library = await loadCLibrary();
  return {
    mmap: library.declareAsync("intptr_t mmap(intptr_t, size_t, int, int, int, long)"),
    madvise: library.declareAsync("int madvise(intptr_t, size_t, int)"),
    madviseNow: library.declare("int madvise(intptr_t, size_t, int)"),
    munmap: library.declareAsync("int munmap(intptr_t, size_t)"),
    addressOf: (array: ArrayBufferView) => library.addressOf(array),
    pageBytes: library.declare("int getpagesize()")(),
  };
}
