/**
 * Who a worker is, across its starts: `uuid` in its home, the first of its directories, those that survive a start of the machine
 * before memory.
 *
 * Invariants
 * 1. No other directory has that file: one that goes to another worker must not make that one this worker, since the masters take
 *    what a worker does not have for gone.
 * 2. Each has a copy that says where the home is. It counts only on that host, and where that home is among the directories.
 */
import { randomBytes } from "node:crypto";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { toWeirError } from "../lib/errors.ts";
import { isDiskError } from "./integrity/disk-errors.ts";
import type { TierDirectory } from "./tiers/directory.ts";
import type { Tier } from "./tiers/tiers.ts";

/** What each directory says in `uuid-copy`. */
interface Copy {
  readonly uuid: string;
  readonly host: string;
  /** The path of the first directory. */
  readonly home: string;
}

/**
 * The worker's identity, made at its first start. The copies have it where the home fails, is empty, or was brought from elsewhere.
 * @throws WeirError when no directory has it, and none takes it
 */
export async function workerUuid(tiers: readonly Tier[], host: string): Promise<string> {
  const directories = tiers.flatMap((tier) => tier.directories);
  const all = directories.sort((a, b) => Number(b.persistent) - Number(a.persistent));
  const home = all[0]!;
  const replicas = await Promise.all(all.map(copyIn));
  const isOwn = (copy: Copy | undefined) =>
    copy?.host === host && all.some(({ path }) => path === copy.home);
  const own = replicas.find(isOwn)?.uuid;
  const atHome = await uuidIn(home);
  const isFromElsewhere = replicas[0] !== undefined && !isOwn(replicas[0]);
  const known = isFromElsewhere ? (own ?? atHome) : (atHome ?? own);
  const uuid = known ?? randomBytes(16).toString("hex");

  const writes = await Promise.allSettled([
    atHome === uuid ? undefined : home.writeText("uuid", uuid),
    ...all.map((each, i) => noteIn(each, replicas[i], { uuid, host, home: home.path })),
  ]);
  const failures = writes.filter((each) => each.status === "rejected");
  if (known === undefined && failures.length === writes.length) {
    throw toWeirError(failures[0]!.reason, "Cannot note in any tier directory who this worker is");
  }
  return uuid;
}

async function noteIn(directory: TierDirectory, known: Copy | undefined, copy: Copy) {
  const text = JSON.stringify(copy);
  if (JSON.stringify(known) !== text) await directory.writeText("uuid-copy", text);
  if (directory.path === copy.home) return;
  // It was the first one of this worker or of another.
  await directory.call(() => rm(join(directory.path, "uuid"), { force: true }));
}

async function uuidIn(directory: TierDirectory): Promise<string | undefined> {
  const text = await textIn(directory, "uuid");
  return text !== undefined && isUuid(text) ? text : undefined;
}

async function copyIn(directory: TierDirectory): Promise<Copy | undefined> {
  const text = await textIn(directory, "uuid-copy");
  try {
    const { uuid, host, home } = JSON.parse(text ?? "{}") as Partial<Copy>;
    if (uuid === undefined || host === undefined || home === undefined) return undefined;
    return isUuid(uuid) ? { uuid, host, home } : undefined;
  } catch {
    // Damaged: as if there were none.
    return undefined;
  }
}

/** `undefined`, too, where the disk does not give it. */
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
