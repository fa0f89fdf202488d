/**
 * Keeps an object's headers, user metadata and tags through a save that leaves a backup.
 *
 * Vim, Emacs and `sed -i.bak` rename `page` to `page~` or `page.bak`, and then put a new file under the
 * old name. On a disk they copy the mode and the extended attributes themselves, but they know nothing
 * of a `Cache-Control` header. Without this, the properties would move to the backup, and the new object
 * would have none. The masters cannot tell such a save from two unrelated calls, but a mount can.
 */
import type { FileSystem } from "../client/file-system.ts";
import type { PathPlace } from "../client/path-names.ts";
import { type Clock, systemClock } from "../lib/clock.ts";
import { lru } from "../lib/collections/lru.ts";
import { contentTypeOf } from "../lib/content-types.ts";
import { WeirError } from "../lib/errors.ts";
import type { InodeId } from "../lib/ids.ts";
import type { ClientProperties } from "../lib/object-properties.ts";

/** Other suffixes can mean other content: after `mv a a.gz; gunzip a.gz`, `a` is not compressed. */
const backupSuffix = /^(~|\.~\d+~|\.bak|\.orig)$/;
/** A file that takes the name later than this is not part of the same save. */
const saveMs = 10_000;

export class BackupSaves {
  readonly #clock: Clock;
  readonly #backups = lru<string, { readonly name: string; readonly atMs: number }>(64);

  constructor(clock: Clock = systemClock) {
    this.#clock = clock;
  }

  /** Call it after each rename. */
  renamed(source: PathPlace, { parent, name }: PathPlace): void {
    if (parent !== source.parent || !name.startsWith(source.name)) return;
    if (!backupSuffix.test(name.slice(source.name.length))) return;
    this.#backups.set(keyOf(source), { name, atMs: this.#clock.monotonicMs() });
  }

  /**
   * Call it when a file has taken a name. If a backup has just left that name, gives the file the
   * backup's properties as the caller of `files`, and returns a promise.
   */
  replaced(files: FileSystem, place: PathPlace): Promise<void> | undefined {
    const backup = this.#backups.size === 0 ? undefined : this.#backups.get(keyOf(place));
    if (backup === undefined) return undefined;
    this.#backups.delete(keyOf(place));
    if (this.#clock.monotonicMs() - backup.atMs > saveMs) return undefined;
    return copyProperties(files, place, backup.name).catch((error: unknown) => {
      // The backup may be gone or unreadable, or the file may have an object of its own. The save
      // itself has succeeded.
      if (!(error instanceof WeirError)) throw error;
    });
  }
}

async function copyProperties(files: FileSystem, place: PathPlace, backup: string): Promise<void> {
  const fileAt = async (name: string): Promise<InodeId | undefined> => {
    const { inode, kind } = await files.lookup(place.parent, name);
    return kind === "file" ? inode : undefined;
  };
  const [from, to] = await Promise.all([fileAt(backup), fileAt(place.name)]);
  if (from === undefined || to === undefined) return;
  const properties = await files.propertiesOf(from);
  if (properties?.headers === undefined || areDefaults(properties, place.name)) return;
  await files.update(to, { kind: "setProperties", properties });
}

function areDefaults({ headers = {}, tags }: ClientProperties, name: string): boolean {
  const { "content-type": type, ...others } = headers;
  return type === contentTypeOf(name) && Object.keys({ ...others, ...tags }).length === 0;
}

function keyOf({ parent, name }: PathPlace): string {
  return `${parent}/${name}`;
}
