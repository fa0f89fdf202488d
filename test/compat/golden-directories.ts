/** The golden metastore of a master, and the golden tier directory of a worker. */
import { cp } from "node:fs/promises";
import { basename, join } from "node:path";
import { loadConfig } from "../../src/lib/config/config.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { restoreBackup } from "../../src/master/backup/restore.ts";
import { workerUuid } from "../../src/worker/identity.ts";
import { withTempDir } from "../support/temp-dir.ts";
import { blockFileOf, openStore, write } from "../worker/tools.ts";

/** The tier's dirty data. The separate file spans two checksums. */
export const blockFiles = {
  packed: { id: blockFileOf(5), content: Buffer.alloc(100, "packed\0") },
  separate: { id: blockFileOf(6), content: Buffer.alloc(66_000, "separate\0") },
};

export function openTier(directory: string): ReturnType<typeof openStore> {
  return openStore([{ medium: "SSD", directories: [directory], quotaBytes: 2 ** 26 }]);
}

/** Restores a backup below `base`; returns the directory of its state. */
export async function restore(backup: string, base: string): Promise<string> {
  const dataDir = join(base, "data");
  await restoreBackup({ backup, dataDir, name: "master-1", config: loadConfig({}), logger });
  return join(dataDir, "state");
}

/** Writes `metastore` and `tier` in a directory that already has the golden backup. */
export async function writeDirectories(fixtures: string): Promise<void> {
  const filter = (path: string) => !/^(LOG|LOCK|nonce)/.test(basename(path));
  await withTempDir(async (base) => {
    const state = await restore(join(fixtures, "small.weirbackup"), base);
    await cp(state, join(fixtures, "metastore"), { recursive: true, filter });

    const { blockStore, writers } = await openTier(join(base, "tier"));
    await workerUuid(blockStore.tiers, "host");
    await writers.put(blockFiles.packed.id, blockFiles.packed.content);
    await write(writers, blockFiles.separate.id, blockFiles.separate.content);
    await blockStore.close();
    await cp(join(base, "tier"), join(fixtures, "tier"), { recursive: true, filter });
  });
}
