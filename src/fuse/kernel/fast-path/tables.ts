/**
 * Keeps a `FileTable` for each generation whose small files a mount's programs are reading. A table is
 * filled in the background, with the neighbours in the index of each file that the service opens. A full
 * table stays as it is: an epoch reads in random order, so replacing rows would gain nothing.
 */
import type { SmallFileOpening } from "../../../client/files/small-files.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { type InodeId, isDataSetId, rootInodeId } from "../../../lib/ids.ts";
import { memoryFor } from "../../../lib/memory/limit.ts";
import { plainIdOf } from "../../../lib/stable-paths.ts";
import { hasInode } from "../../../rpc/protocol/data-sets.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { FileTable, rowBytes, runRows, type TableFile } from "./file-table.ts";

/** A generation gets a table after this many opens. */
const minOpens = 64;
const maxTables = 16;
/** A table goes after one to two times this long without an open, and so leaves its memory to others. */
const idleMs = 60_000;

export interface KeptTable {
  readonly table: FileTable;
  /** The properties of the data set on which the rows depend. */
  readonly signature: string;
  /** The runs that are filled, or being filled. */
  readonly runs: Set<number>;
  /** The latest open by the service. Its user prefetches for a scan. */
  opening: SmallFileOpening;
  wasUsed: boolean;
}

export class Tables {
  /** Both are by the generation's first inode id. */
  readonly #kept = new Map<InodeId, KeptTable>();
  readonly #opens = lru<InodeId, number>(4 * maxTables);
  readonly #mounted: InodeId;
  readonly #onChange: () => void;
  #sweeper: NodeJS.Timeout | undefined;

  /** `mounted` is the directory that the kernel knows as the root. */
  constructor(mounted: InodeId, onChange: () => void) {
    this.#mounted = mounted;
    this.#onChange = onChange;
  }

  get all(): FileTable[] {
    return Array.from(this.#kept.values(), ({ table }) => table);
  }

  covering(inode: InodeId): KeptTable | undefined {
    for (const kept of this.#kept.values()) if (kept.table.covers(inode)) return kept;
    return undefined;
  }

  /** Records an open by the service, which shows the file as `shown`. Returns its table, if it has one. */
  onOpen(opening: SmallFileOpening, shown: FileStatus): FileTable | undefined {
    if (!this.#suits(opening)) return undefined;
    const { first, access } = opening.snapshot;
    const signature = `${shown.uid} ${shown.gid} ${access.hasPublicCopies}`;
    let kept = this.#kept.get(first);
    if (kept?.signature !== signature) {
      const opens = (this.#opens.get(first) ?? 0) + 1;
      this.#opens.set(first, opens % minOpens);
      kept = opens === minOpens ? this.#create(opening, shown, signature) : undefined;
      if (kept === undefined) return undefined;
    }
    const { table, runs } = Object.assign(kept, { opening, wasUsed: true });
    const run = Math.floor(opening.entry.position / runRows);
    if (!runs.has(run) && runs.size * runRows < table.capacity) {
      runs.add(run);
      this.#filesOf(opening, run).then(
        (files) => table.add(run, files),
        () => runs.delete(run),
      );
    }
    return table;
  }

  #suits({ snapshot }: SmallFileOpening): boolean {
    const { generation, access } = snapshot;
    // An as-of mount fetches the attributes of each file.
    if (access.attributes === "shown") return false;
    // A mount of a subdirectory must not serve a data set that was moved out of it.
    const mounted = plainIdOf(this.#mounted);
    if (isDataSetId(mounted)) return hasInode(generation, mounted);
    return mounted === rootInodeId || access.chain.some(({ inode }) => inode === mounted);
  }

  #create(opening: SmallFileOpening, template: FileStatus, signature: string) {
    const { first, access, index } = opening.snapshot;
    const { rows } = index.totals;
    const hadTable = this.#kept.delete(first);
    const usedRows = this.all.reduce((sum, { capacity }) => sum + capacity, 0);
    const freeRuns = Math.floor((memoryFor("caches") / 2 / rowBytes - usedRows) / runRows);
    const capacity = runRows * Math.min(Math.ceil(rows / runRows), freeRuns);
    let kept: KeptTable | undefined;
    if (capacity > 0 && this.#kept.size < maxTables) {
      const root = access.root.inode;
      const table = FileTable.create({ first, rows, root, template }, capacity);
      kept = { table, signature, runs: new Set(), opening, wasUsed: true };
      this.#kept.set(first, kept);
      this.#sweeper ??= setInterval(() => this.#sweep(), idleMs).unref();
    }
    if (hadTable || kept !== undefined) this.#onChange();
    return kept;
  }

  async #filesOf({ snapshot, files }: SmallFileOpening, run: number): Promise<TableFile[]> {
    const { index } = snapshot;
    const top = isDataSetId(this.#mounted) ? (await snapshot.entryOf(this.#mounted)).key : "";
    const parents = new Map<string, InodeId>();
    const found: TableFile[] = [];
    const end = Math.min((run + 1) * runRows, index.totals.rows);
    for await (const entries of index.between(run * runRows, end)) {
      for (const entry of entries) {
        const { key } = entry;
        if (!files.isSmall(snapshot, entry) || !key.startsWith(top)) continue;
        const directory = key.slice(0, key.lastIndexOf("/") + 1);
        const parent = parents.get(directory) ?? (await snapshot.parentOf(entry));
        parents.set(directory, parent);
        const status = snapshot.statusOf(entry, undefined);
        const { blockFile } = snapshot.copyOf(entry);
        const name = key.slice(directory.length);
        found.push({ inode: status.inode, parent, name, status, blockFile });
      }
    }
    return found;
  }

  #sweep(): void {
    const count = this.#kept.size;
    for (const [first, kept] of this.#kept) {
      if (!kept.wasUsed) this.#kept.delete(first);
      kept.wasUsed = false;
    }
    if (this.#kept.size < count) this.#onChange();
    if (this.#kept.size > 0) return;
    clearInterval(this.#sweeper);
    this.#sweeper = undefined;
  }
}
