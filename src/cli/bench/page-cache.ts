/** Evicts single files from the kernel's page cache. Unlike `drop_caches`, this needs no root. */
import { open, statfs } from "node:fs/promises";

const POSIX_FADV_DONTNEED = 4;
/** The statfs(2) types of tmpfs and ramfs. */
const memoryTypes = [0x01021994, 0x858458f6];

/**
 * The outcome of evicting files from the page cache. `dropped`: they were evicted. `memory`: they
 * are on tmpfs or ramfs and cannot be evicted. `kept`: eviction failed.
 */
export type PageCache = "dropped" | "memory" | "kept";

/**
 * Evicts files, all on the same file system, from the page cache. The caller must fsync them first,
 * because the kernel does not evict dirty pages.
 */
export async function dropPageCache(
  paths: readonly string[],
  signal: AbortSignal,
): Promise<PageCache> {
  if (memoryTypes.includes((await statfs(paths[0]!)).type)) return "memory";
  const advise = await import("koffi")
    .then(({ default: koffi }) => koffi.load(null).func("int posix_fadvise(int, long, long, int)"))
    // The import can fail, because koffi (the FFI library) is an optional dependency.
    .catch(() => undefined);
  if (advise === undefined) return "kept";
  for (const path of paths) {
    signal.throwIfAborted();
    const file = await open(path, "r");
    try {
      if (advise(file.fd, 0, 0, POSIX_FADV_DONTNEED) !== 0) return "kept";
    } finally {
      await file.close();
    }
  }
  return "dropped";
}
