/**
 * Verifies LevelDB's files before opening. LevelDB itself silently skips corrupt parts of its
 * write-ahead log, does not verify tables, and may abort on a malformed one.
 *
 * A corrupt final append cannot be distinguished from a torn write. The database then opens at the
 * previous batch, and the Raft log is replayed from there.
 */
import { readdir, readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { batchHeaderBytes, type LogContent, readLog } from "./log.ts";
import { type Live, liveIn } from "./manifest.ts";
import { verifyTable } from "./table.ts";
import type { VerifiedTables } from "./verified-tables.ts";

interface Log extends LogContent {
  readonly name: string;
  readonly number: number;
}

/**
 * Returns a description of any corruption, or undefined if the database is intact or absent. Skips
 * tables in `verified` and adds newly verified ones to it.
 */
export async function findCorruption(
  directory: string,
  verified?: VerifiedTables,
): Promise<string | undefined> {
  const names = await readdir(directory);
  if (!names.includes("CURRENT")) {
    const other = names.find((name) => /\.(ldb|sst|log)$/.test(name));
    return other === undefined ? undefined : `"${other}" exists but "CURRENT" is missing`;
  }
  const manifest = (await readFile(join(directory, "CURRENT"), "latin1")).trimEnd();
  if (!names.includes(manifest)) return `"CURRENT" names "${manifest}", which is missing`;
  const log = readLog(await readFile(join(directory, manifest)));
  const live = liveIn(log.appends);
  const offset = damageIn(log);
  if (live === undefined || offset !== undefined) return at(manifest, offset ?? 0);
  const logs: Log[] = [];
  for (const name of names) {
    const match = /^(\d+)\.(ldb|sst|log)$/.exec(name);
    if (match === null) continue;
    const number = Number(match[1]);
    if (match[2] === "log") {
      if (number < live.firstLog) continue;
      logs.push({ name, number, ...readLog(await readFile(join(directory, name))) });
    } else if (live.tables.has(number)) {
      const path = join(directory, name);
      const stats = await stat(path, { bigint: true });
      if (verified?.has(name, stats) === true) continue;
      const damaged = await findTableCorruption(await readFile(path));
      if (damaged !== undefined) return at(name, damaged);
      verified?.add(name, stats);
    }
  }
  // The write-ahead log named in the manifest must exist. Log number 0 is exempt: it means that a
  // new database has not created its first log yet.
  if (live.firstLog > 0 && !logs.some(({ number }) => number === live.firstLog)) {
    return `"${String(live.firstLog).padStart(6, "0")}.log" is missing`;
  }
  return damageInLogs(logs.sort((a, b) => a.number - b.number));
}

/** Returns the offset of any corruption in a table, yielding to the event loop periodically. */
export async function findTableCorruption(table: Buffer): Promise<number | undefined> {
  const look = verifyTable(table);
  for (;;) {
    const { done, value } = look.next();
    if (done === true) return value;
    await nextTurn();
  }
}

/**
 * Checks the live write-ahead logs, oldest first, and describes any corruption. LevelDB writes to a
 * new log only once the earlier ones are synced or obsolete, so only the last log in use may be cut
 * short. Sequence numbers must also be contiguous across logs. Each record is a write batch:
 * sequence (8 bytes) | count (4 bytes) | changes.
 */
function damageInLogs(logs: readonly Log[]): string | undefined {
  const lastUsed = logs.findLastIndex(({ appends }) => appends.length > 0);
  let next: bigint | undefined;
  for (const [i, log] of logs.entries()) {
    const { name, appends, broken } = log;
    const damaged = i < lastUsed ? broken?.offset : damageIn(log);
    if (damaged !== undefined) return at(name, damaged);
    if (i < lastUsed && appends.length === 0) return at(name, 0);
    for (const append of appends) {
      if (append.length < batchHeaderBytes)
        return `"${name}" has a record that is not a write batch`;
      const sequence = append.readBigUInt64LE(0);
      if (next !== undefined && sequence !== next) {
        return `"${name}" continues at sequence ${sequence}, expected ${next}`;
      }
      next = sequence + BigInt(append.readUInt32LE(8));
    }
  }
  return undefined;
}

/** Returns the live tables of an open database, or undefined if its manifest is invalid. */
export async function liveTables(directory: string): Promise<Live["tables"] | undefined> {
  const manifest = (await readFile(join(directory, "CURRENT"), "latin1")).trimEnd();
  return liveIn(readLog(await readFile(join(directory, manifest))).appends)?.tables;
}

/** Returns the offset of any corruption in a log, ignoring a torn tail. */
function damageIn({ broken }: LogContent): number | undefined {
  return broken?.isDamage === true ? broken.offset : undefined;
}

export function at(name: string, offset: number): string {
  return `"${name}" is damaged at byte ${offset}`;
}

export function unreadable(name: string, thrown: unknown): string {
  return `"${name}" cannot be read (${String(thrown)})`;
}
