/** Measures the free space of a server's directories, even while a disk hangs. */
import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import type { Config } from "../lib/config/config.ts";
import { ignoring } from "../lib/os/file-io.ts";
import { waitAtMost } from "../lib/clock.ts";
import type { DiskSpace, ProcessEntry } from "../rpc/protocol/process-api.ts";

type Space = Omit<DiskSpace, "path" | "purpose">;

const timeoutMs = 3000;
/**
 * The statfs calls in flight, by path. Queries share them, so that a hung disk does not block one
 * more I/O thread with every query.
 */
const running = new Map<string, Promise<Space>>();

export function disksOf(kind: ProcessEntry["kind"], config: Config): Promise<DiskSpace[]> {
  const measured = directoriesOf(kind, config).map(async ({ path, purpose }) => {
    const space =
      running.get(path) ??
      spaceAt(path)
        .catch((error: unknown) => unknownSpace((error as Error).message))
        .finally(() => running.delete(path));
    running.set(path, space);
    const found = await waitAtMost(timeoutMs, space);
    return { path, purpose, ...(found ?? unknownSpace("the disk does not respond")) };
  });
  return Promise.all(measured);
}

function directoriesOf(kind: ProcessEntry["kind"], { master, worker, security }: Config) {
  const { directory } = security.audit;
  const audit = directory === undefined ? [] : [{ path: directory, purpose: "audit" }];
  if (kind === "master") return [{ path: master.dataDir, purpose: "journal" }, ...audit];
  if (kind !== "worker") return [];
  const tiers = worker.tiers.flatMap(({ medium, directories }) =>
    directories.map((path) => ({ path, purpose: `${medium} tier` })),
  );
  const hasDisk = worker.tiers.some(({ medium }) => medium !== "MEM");
  const saved = hasDisk ? [] : [{ path: worker.dataDir, purpose: "saved memory tier" }];
  return [...tiers, ...saved, { path: worker.scratchDir, purpose: "scratch" }, ...audit];
}

/** A directory that has not been created yet is measured at its nearest ancestor. */
async function spaceAt(path: string): Promise<Space> {
  const found = await ignoring(statfs(path), "ENOENT");
  if (found === undefined) return spaceAt(dirname(path));
  // Clamp the size, because file systems with no fixed capacity report 8 EiB, an unsafe integer.
  const bytesOf = (blocks: number) => Math.min(blocks * found.bsize, Number.MAX_SAFE_INTEGER);
  return { totalBytes: bytesOf(found.blocks), freeBytes: bytesOf(found.bavail), error: undefined };
}

function unknownSpace(error: string): Space {
  return { totalBytes: 0, freeBytes: 0, error };
}
