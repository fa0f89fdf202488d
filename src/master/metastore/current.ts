/**
 * Manages the `CURRENT` file, which names the active `state-<number>` database directory. A
 * snapshot is installed in a new directory and activated by atomically replacing the file.
 */
import { mkdir, readdir, readFile, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { syncParents, syncPath } from "../../lib/os/file-io.ts";
import type { WeirError } from "../../lib/errors.ts";
import { metastoreCorruptError } from "./stored-rows.ts";

const pointerName = "CURRENT";
const firstName = "state-1";
const databaseName = /^state-(\d+)$/;

/** Returns the active database's name ("state-1" in a new directory) and deletes all others. */
export async function currentDatabase(directory: string): Promise<string> {
  const firstCreated = await mkdir(directory, { recursive: true });
  if (firstCreated !== undefined) await syncParents(directory, firstCreated);
  const names = await readdir(directory);
  const others = names.filter((name) => databaseName.test(name));
  if (!names.includes(pointerName)) {
    for (const other of others) {
      const isBegun = other === firstName && (await readdir(join(directory, other))).length === 0;
      if (!isBegun) throw corruptError(directory, `the file is missing although "${other}" exists`);
    }
    // Create the database directory before the `CURRENT` file that names it. If `CURRENT` ever
    // names a missing directory, that then means data loss, not an interrupted first start.
    await mkdir(join(directory, firstName), { recursive: true });
    await syncPath(directory);
    await pointTo(directory, firstName);
    return firstName;
  }
  const name = (await readFile(join(directory, pointerName), "utf8")).trim();
  if (!databaseName.test(name)) throw corruptError(directory, `it contains "${name}"`);
  if (!others.includes(name)) throw corruptError(directory, `"${name}" is missing`);
  for (const other of others) {
    if (other !== name) await rm(join(directory, other), { recursive: true });
  }
  return name;
}

/** Returns the database name that follows `name`. */
export function nextDatabase(name: string): string {
  return `state-${Number(databaseName.exec(name)![1]) + 1}`;
}

/** Durably makes `name` the active database. */
export async function pointTo(directory: string, name: string): Promise<void> {
  const temporary = join(directory, `${pointerName}.tmp`);
  await writeFile(temporary, `${name}\n`, { flush: true });
  await rename(temporary, join(directory, pointerName));
  await syncPath(directory);
}

function corruptError(directory: string, reason: string): WeirError {
  return metastoreCorruptError(directory, `its file "${pointerName}" is damaged: ${reason}`);
}
