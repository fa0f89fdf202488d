/**
 * Moves a file of a tmpfs into huge pages. The kernel reads those about a third faster than small
 * pages, and as fast as the large folios of a disk's page cache. Source: MADV_COLLAPSE in madvise(2),
 * which needs Linux 6.1, and which `shmem_enabled=deny` turns off.
 *
 * Invariant: the mapping is never accessed, and the file's content and ctime do not change.
 */
import { sleep } from "../clock.ts";
import { cpuLimit } from "./cpu-limit.ts";
import { mapFlag, memoryMaps, protection } from "./memory-maps.ts";

const collapse = 25;
const hugePageBytes = 2 * 1024 * 1024;
/** Bounds how long one call occupies a thread, and how much of the file counts as this process's. */
const stepBytes = 4 * hugePageBytes;
/**
 * The copy takes at most this share of the CPUs. It costs several times as much as a read, and usually
 * begins while a program is reading the next file. On two cores, it halved that program's speed.
 */
const maxCpuShare = 1 / 20;
const maxPauseMs = 1000;
/** A step fails if a page is in use. Several in a row mean that the kernel cannot do it. */
const maxFailures = 3;

/**
 * Collapses the first `size` bytes of an open file, which must have no holes, for as long as
 * `isWanted` returns true. The file stays readable meanwhile. Never rejects.
 */
export async function useHugePages(
  file: { readonly descriptor: number; readonly size: number },
  isWanted: () => boolean,
): Promise<void> {
  const calls = await memoryMaps();
  if (calls === undefined) return;
  const { mmap, madvise, munmap } = calls;
  // An address and its file offset must be aligned alike, so the steps are mapped into a larger area.
  const areaBytes = stepBytes + hugePageBytes;
  const area = await mmap(
    0,
    areaBytes,
    protection.none,
    mapFlag.private | mapFlag.anonymous,
    -1,
    0,
  );
  if (area === -1) return;
  const address = Math.ceil(area / hugePageBytes) * hugePageBytes;
  const end = file.size - (file.size % hugePageBytes);
  const flags = mapFlag.shared | mapFlag.fixed;
  const pausePerMs = 1 / (maxCpuShare * cpuLimit()) - 1;
  for (
    let at = 0, failures = 0;
    at < end && failures < maxFailures && isWanted();
    at += stepBytes
  ) {
    const length = Math.min(stepBytes, end - at);
    // A failed call may have left a gap that others now use, so the area can no longer be unmapped.
    if ((await mmap(address, length, protection.read, flags, file.descriptor, at)) === -1) return;
    const beganMs = performance.now();
    failures = (await madvise(address, length, collapse)) === 0 ? 0 : failures + 1;
    const pauseMs = Math.min(maxPauseMs, pausePerMs * (performance.now() - beganMs));
    if (pauseMs > 0) await sleep(pauseMs);
  }
  await munmap(area, areaBytes);
}
