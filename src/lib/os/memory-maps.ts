/** The system calls for memory mappings, which Node lacks. They run on libuv's threads. */
import { promisify } from "node:util";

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
  const { default: koffi } = await import("koffi");
  const library = koffi.load(null);
  const inPool = (prototype: string) =>
    promisify(library.func(prototype).async) as (...args: number[]) => Promise<number>;
  return {
    mmap: inPool("intptr_t mmap(intptr_t, size_t, int, int, int, long)"),
    mprotect: inPool("int mprotect(intptr_t, size_t, int)"),
    madvise: inPool("int madvise(intptr_t, size_t, int)"),
    munmap: inPool("int munmap(intptr_t, size_t)"),
    pageBytes: library.func("int getpagesize()")() as number,
  };
}
