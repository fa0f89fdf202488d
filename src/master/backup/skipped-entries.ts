/**
 * The way out of a committed log entry that crashes every master that applies it. An operator lists
 * the entry in each stopped master's data directory, and its requests are then refused instead.
 *
 * The journal stays as it is. Raft takes entries with the same index and term for equal, so an
 * edited one would spread to some masters and not to others.
 */
import { chmod, cp, mkdir, readFile, rename, writeFile } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import { z } from "zod";
import { openStoppedJournal, verifyJournal } from "../../journal/inspect.ts";
import { systemClock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { silentLogger } from "../../lib/logger.ts";
import { syncPath } from "../../lib/os/file-io.ts";
import { openMetastore } from "../metastore/level-store.ts";
import type { SkippedEntry } from "../runtime/machine-host.ts";

const fileName = "skipped-entries.json";
const skippedEntries = z.array(z.object({ index: z.int(), term: z.int() }));
export type { SkippedEntry };

/**
 * Returns the entries that the master with this data directory must not apply.
 * @throws WeirError if the list exists but cannot be read
 */
export async function readSkippedEntries(dataDir: string): Promise<SkippedEntry[]> {
  const path = join(dataDir, fileName);
  try {
    return skippedEntries.parse(JSON.parse(await readFile(path, "utf8")));
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code === "ENOENT") return [];
    throw toWeirError(thrown, `Cannot read "${path}"`);
  }
}

/**
 * Copies a stopped master's data directory to the new directory `backup`, and lists the entry as
 * skipped. The master need not have received the entry yet.
 * @throws WeirError `Busy` if the master runs; `AlreadyExists` if `backup` does; `InvalidArgument`
 *   if the master has applied the entry, or has another one at its index
 */
export async function skipEntry(
  { dataDir, backup }: { readonly dataDir: string; readonly backup: string },
  { index, term }: SkippedEntry,
): Promise<void> {
  const operation = `Cannot skip entry ${index} in "${dataDir}"`;
  const invalid = (reason: string) => new WeirError("InvalidArgument", `${operation}: ${reason}`);
  const files = await openStoppedJournal(dataDir);
  if (relative(dataDir, files.directory) !== "journal")
    throw invalid("it is a journal, expected the master's data directory above it");
  if (relative(dataDir, backup).split("/")[0] !== "..")
    throw invalid("the backup must be outside that directory");
  const entry = (await verifyJournal(files)).state.entries.find((each) => each.index === index);
  // An entry of an earlier term may be an uncommitted one, which the leader will replace.
  if (entry !== undefined && entry.term > term)
    throw invalid(`the entry has term ${entry.term}, not ${term}`);
  if (entry?.term === term && entry.kind !== "command")
    throw invalid(`it is a ${entry.kind} entry, expected a command entry`);
  const directory = join(dataDir, "state");
  const metastore = await openMetastore({ directory, clock: systemClock, logger: silentLogger });
  await metastore.close();
  if (metastore.flushedIndex >= index)
    throw invalid("this master has applied it; start it, and replace the masters that crash");
  const skipped = [...(await readSkippedEntries(dataDir)), { index, term }];
  try {
    await mkdir(dirname(backup), { recursive: true });
    await mkdir(backup, { mode: 0o700 });
    await cp(dataDir, backup, { recursive: true });
    const path = join(dataDir, fileName);
    // The master may run as another user. Its data directory is what keeps others out.
    await writeFile(`${path}.new`, `${JSON.stringify(skipped)}\n`, { flush: true });
    await chmod(`${path}.new`, 0o644);
    await rename(`${path}.new`, path);
    await syncPath(dataDir);
  } catch (thrown) {
    throw toWeirError(thrown, operation);
  }
}
