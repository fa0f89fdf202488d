/** Kernel feature detection. */
import { existsSync, readFileSync } from "node:fs";
import { release } from "node:os";

const [major = 0, minor = 0] = release().split(".").map(Number);

/** FUSE passthrough requires Linux 6.9. Older kernels use ordinary FUSE reads. */
export const hasPassthrough = major > 6 || (major === 6 && minor >= 9);

/** See `discardsListings` in src/fuse/kernel/protocol/negotiation.ts. */
export const cachesListings = major !== 6 || minor < 9 || minor > 13;

/** Returns whether MADV_COLLAPSE works on a tmpfs; see src/lib/os/huge-pages.ts. */
export function collapsesSharedMemory(): boolean {
  const setting = "/sys/kernel/mm/transparent_hugepage/shmem_enabled";
  const isAllowed = existsSync(setting) && !readFileSync(setting, "latin1").includes("[deny]");
  return isAllowed && (major > 6 || (major === 6 && minor >= 1));
}
