/** Describes a co-located worker's tier directory and opens its files for reading. */
import { basename } from "node:path";
import type { DiskCalls } from "../../lib/os/disk-calls.ts";
import { guardFile, openGuarded, type TierFile } from "../../lib/os/guarded-file.ts";
import { MemoryFile } from "../../lib/os/memory-file.ts";
import type { ContainerTier } from "./container-tier.ts";

export interface SharedDirectory {
  /** The path as the worker sees it. */
  readonly path: string;
  readonly inMemory: boolean;
  /** Runs file operations with a timeout, since a disk can hang while its worker responds. */
  readonly calls: DiskCalls;
  /** Set if the directory is in another container. All access must then go through this object. */
  readonly container?: ContainerTier | undefined;
}

/** Opens a tier file. In memory, that is synchronous, which is faster than the thread pool. */
export async function openForReading(
  { inMemory, calls, container }: SharedDirectory,
  path: string,
): Promise<TierFile> {
  if (container !== undefined)
    return guardFile(calls, () => container.openBlockFile(basename(path)));
  return inMemory ? new MemoryFile(path) : await openGuarded(calls, path, "r");
}
