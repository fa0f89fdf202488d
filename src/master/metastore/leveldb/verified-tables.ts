/**
 * Records verified LevelDB tables in a `VERIFIED` file, so that a restart checks only new ones.
 * Tables are immutable and are identified by name, size, mtime and inode.
 *
 * Invariants
 * 1. The record is valid for one machine boot only. A table may have been verified from the page
 *    cache, and its on-disk contents can differ after a power loss.
 * 2. A file that is corrupt or has a different version is treated as empty.
 */
import { type BigIntStats } from "node:fs";
import { readFile, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { crc32 } from "../../../lib/codec/crc32.ts";

const fileName = "VERIFIED";
const head = "weir verified tables 1";

/** The attributes that distinguish tables with the same name. */
export type TableStats = Pick<BigIntStats, "size" | "mtimeNs" | "ino">;

export class VerifiedTables {
  readonly #path: string;
  /** The current boot id. If it is unavailable, nothing is saved. */
  readonly #boot: string | undefined;
  readonly #tables = new Map<string, string>();

  private constructor(directory: string, boot: string | undefined) {
    this.#path = join(directory, fileName);
    this.#boot = boot;
  }

  /** Loads the tables that were verified during the boot with id `boot`. */
  static async load(directory: string, boot: string | undefined): Promise<VerifiedTables> {
    const tables = new VerifiedTables(directory, boot);
    const text = await readFile(tables.#path, "latin1").catch(() => "");
    const end = text.lastIndexOf("\n", text.length - 2) + 1;
    const body = text.slice(0, end);
    const [version, itsBoot, ...lines] = body.split("\n");
    if (text.slice(end) !== checksumLine(body) || version !== head || boot === undefined)
      return tables;
    if (itsBoot !== boot) return tables;
    for (const line of lines) {
      const space = line.indexOf(" ");
      if (space > 0) tables.#tables.set(line.slice(0, space), line.slice(space + 1));
    }
    return tables;
  }

  has(name: string, stats: TableStats): boolean {
    return this.#tables.get(name) === identityOf(stats);
  }

  add(name: string, stats: TableStats): void {
    this.#tables.set(name, identityOf(stats));
  }

  /** Forgets tables that are not in `names`, because LevelDB has deleted them. */
  keepOnly(names: ReadonlySet<string>): void {
    for (const name of this.#tables.keys()) if (!names.has(name)) this.#tables.delete(name);
  }

  /** Replaces the file atomically, without syncing: losing it only slows the next start. */
  async save(): Promise<void> {
    if (this.#boot === undefined) return;
    const lines = [...this.#tables].map(([name, identity]) => `${name} ${identity}\n`);
    const body = `${head}\n${this.#boot}\n${lines.join("")}`;
    const temporary = `${this.#path}.tmp`;
    await writeFile(temporary, body + checksumLine(body), "latin1");
    await rename(temporary, this.#path);
  }
}

function identityOf({ size, mtimeNs, ino }: TableStats): string {
  return `${size} ${mtimeNs} ${ino}`;
}

function checksumLine(body: string): string {
  return `${crc32(Buffer.from(body, "latin1")).toString(16).padStart(8, "0")}\n`;
}

/** Returns the Linux boot id, or undefined on other systems. */
export async function currentBoot(): Promise<string | undefined> {
  const id = await readFile("/proc/sys/kernel/random/boot_id", "latin1").catch(() => undefined);
  return id?.trim();
}
