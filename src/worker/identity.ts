/**
 * The worker's persistent identity: a `uuid` file in its home directory. The home is its first disk
 * tier directory or, if it has no disk tier, its first memory tier directory.
 *
 * Invariants
 * 1. Only the home has this file. Otherwise moving any disk to another worker would carry the
 *    identity with it, and the masters would consider the replicas left behind lost.
 * 2. Every tier directory has a backup of the UUID. A backup is used only on the host that wrote
 *    it, and only while the home directory recorded in it is still configured.
 */
import { randomBytes } from "node:crypto";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { toWeirError } from "../lib/errors.ts";
import { isDiskError } from "./tiers/disk-errors.ts";
import type { TierDirectory } from "./tiers/directory.ts";
import type { Tier } from "./block-files/block-file.ts";

/** Contents of the backup file `uuid-copy`. */
interface Copy {
  readonly uuid: string;
  readonly host: string;
  /** Path of the tier directory that holds the primary `uuid` file. */
  readonly home: string;
}

/**
 * Loads or creates the worker's UUID. Uses a backup from another tier directory if the home
 * directory has failed, has no UUID, or came from another worker.
 * @throws WeirError if no directory has a UUID and none is writable
 */
export async function workerUuid(tiers: readonly Tier[], host: string): Promise<string> {
  const directories = tiers.flatMap((tier) => tier.directories);
  const all = directories.sort((a, b) => Number(b.persistent) - Number(a.persistent));
  const home = all[0]!;
  const backups = await Promise.all(all.map(readBackup));
  const isOwn = (copy: Copy | undefined) =>
    copy?.host === host && all.some(({ path }) => path === copy.home);
  const own = backups.find(isOwn)?.uuid;
  const atHome = await uuidIn(home);
  const isFromElsewhere = backups[0] !== undefined && !isOwn(backups[0]);
  const known = isFromElsewhere ? (own ?? atHome) : (atHome ?? own);
  const uuid = known ?? randomBytes(16).toString("hex");

  const writes = await Promise.allSettled([
    atHome === uuid ? undefined : home.writeText("uuid", uuid),
    ...all.map((each, i) => writeBackup(each, backups[i], { uuid, host, home: home.path })),
  ]);
  const failures = writes.filter((each) => each.status === "rejected");
  if (known === undefined && failures.length === writes.length) {
    throw toWeirError(
      failures[0]!.reason,
      "Cannot save the worker's identity in any tier directory",
    );
  }
  return uuid;
}

async function writeBackup(directory: TierDirectory, known: Copy | undefined, copy: Copy) {
  const text = JSON.stringify(copy);
  if (JSON.stringify(known) !== text) await directory.writeText("uuid-copy", text);
  if (directory.path === copy.home) return;
  // Remove any `uuid` file from this secondary directory, so that moving its disk to another worker
  // does not transfer this worker's identity.
  await directory.call(() => rm(join(directory.path, "uuid"), { force: true }));
}

async function uuidIn(directory: TierDirectory): Promise<string | undefined> {
  const text = await textIn(directory, "uuid");
  return text !== undefined && isUuid(text) ? text : undefined;
}

async function readBackup(directory: TierDirectory): Promise<Copy | undefined> {
  const text = await textIn(directory, "uuid-copy");
  try {
    const { uuid, host, home } = JSON.parse(text ?? "{}") as Partial<Copy>;
    if (uuid === undefined || host === undefined || home === undefined) return undefined;
    return isUuid(uuid) ? { uuid, host, home } : undefined;
  } catch {
    // Treat a corrupt backup as missing.
    return undefined;
  }
}

/** Reads a file. Returns undefined if it is missing or the disk fails. */
async function textIn(directory: TierDirectory, name: string): Promise<string | undefined> {
  try {
    return await directory.readText(name);
  } catch (error) {
    if (isDiskError(error) || directory.failure !== undefined) return undefined;
    throw error;
  }
}

function isUuid(text: string): boolean {
  return /^[0-9a-f]{32}$/.test(text);
}
