/** What the tests of restores share: a tree as users see it, and a restore that is waited for. */
import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { buffer } from "node:stream/consumers";
import pMap from "p-map";
import { dataJobOf } from "../../src/api/policies.ts";
import type { RestoreOptions } from "../../src/client/admin/restores.ts";
import { WeirClient } from "../../src/client/client.ts";
import type { TreeOpId } from "../../src/lib/ids.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { weir } from "../integration/support/weir-command.ts";
import { eventually } from "../support/eventually.ts";
import type { LocalCluster } from "../support/local-cluster.ts";
import { configOfUser } from "../support/users.ts";
import { instant } from "./versioned-bucket.ts";

export async function clientOf(cluster: LocalCluster, uid: number, groups: number[] = []) {
  const config = await configOfUser(cluster, { uid, groups });
  return WeirClient.connect({ config, logger, name: `user-${uid}` });
}

export const write = (client: WeirClient, path: string, content: string | Buffer, mode = 0o644) =>
  client.writeFile(path, [Buffer.from(content)], { mode });

export const read = async (client: WeirClient, path: string) =>
  (await buffer(client.readFile(path))).toString();

/** Returns a time at which the bucket has all changes below `path`. */
export async function persisted(cluster: LocalCluster, path: string): Promise<Date> {
  const { status, stderr } = await weir(cluster.configPath, "fs", "persist", "--wait", path);
  assert.equal(status, 0, stderr);
  return instant();
}

/** Describes each entry by its path below `top`. A bucket stores a directory's time only if it was set. */
export async function treeAt(client: WeirClient, top: string, { withDirectoryTimes = false } = {}) {
  const entries = await pMap(
    client.walk(top),
    async ({ path, status: { kind, uid, gid, mode, mtime, target } }) => {
      const time = kind !== "directory" || withDirectoryTimes ? `${mtime.sec}.${mtime.nsec}` : "";
      const content = kind === "file" ? hash("md5", await buffer(client.readFile(path))) : target;
      const shown = `${kind} ${uid}:${gid} ${mode.toString(8)} ${time} ${content ?? ""}`;
      return [path.slice(top.length), shown] as const;
    },
    { concurrency: 16 },
  );
  return Object.fromEntries(entries);
}

export async function untilEnded(client: WeirClient, id: TreeOpId, timeoutMs = 60_000) {
  const hasEnded = async () => {
    const { openDirectories, pendingFiles } = await client.treeOps.get(id);
    return openDirectories + pendingFiles === 0;
  };
  await eventually("the restore to end", hasEnded, timeoutMs);
  const job = dataJobOf(await client.treeOps.get(id));
  const skips = Object.fromEntries(job.restore!.skips.map(({ path, reason }) => [path, reason]));
  return { ...job, ...job.restore!, skips };
}

export async function restore(client: WeirClient, path: string, options: RestoreOptions) {
  return untilEnded(client, (await client.treeOps.startRestore(path, options)).id);
}
