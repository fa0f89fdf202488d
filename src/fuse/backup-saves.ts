/**
 * Keeps an object's headers, user metadata and tags through a save that leaves a backup.
 *
 * Vim, Emacs and `sed -i.bak` rename `page` to `page~` or `page.bak`, and then put a new file under
 * the old name. `rsync -b` and `perl -i.bak` make the backup as a hard link instead. On a disk they
 * copy the mode and the extended attributes themselves, but they know nothing of a `Cache-Control`
 * header. Without this, the properties would move to the backup, and the new object would have none.
 * The masters cannot tell such a save from two unrelated calls, but a mount can.
 */
import type { FileSystem } from "../client/file-system.ts";
import type { ParentAndName } from "../client/path-names.ts";
import { systemClock } from "../lib/clock.ts";
import { lru } from "../lib/collections/lru.ts";
import { contentTypeOf } from "../lib/content-types.ts";
import { WeirError } from "../lib/errors.ts";
import type { ClientProperties } from "../lib/object-properties.ts";

/** Other suffixes can mean other content: after `mv a a.gz; gunzip a.gz`, `a` is not compressed. */
const backupSuffix = /(~|\.~\d+~|\.bak|\.orig)$/;
/** A file that takes the name later than this is not part of the same save. */
const saveMs = 10_000;

export class BackupSaves {
  /** The recent backups, by the location of their original. */
  readonly #backups = lru<string, { readonly name: string; readonly atMs: number }>(64);

  /** Call it when a rename from `source`, or a hard link, has given a file the name `target`. */
  named({ parent, name }: ParentAndName, source?: ParentAndName): void {
    const original = { parent, name: name.replace(backupSuffix, "") };
    if (original.name === name || keyOf(source ?? original) !== keyOf(original)) return;
    this.#backups.set(keyOf(original), { name, atMs: systemClock.monotonicMs() });
  }

  /**
   * If the file at `target` has just been backed up, gives the backup's properties to its successor, as
   * the caller of `files`. Call it after a create, or before the rename from `source`, which can start
   * the successor's upload. Returns the properties if the masters have refused them, as they do once
   * the upload of a temporary file has begun. The rename must then carry them.
   */
  async passOn(
    files: FileSystem,
    target: ParentAndName,
    source = target,
  ): Promise<ClientProperties | undefined> {
    const backup = this.#backups.size === 0 ? undefined : this.#backups.get(keyOf(target));
    if (backup === undefined) return undefined;
    this.#backups.delete(keyOf(target));
    if (systemClock.monotonicMs() - backup.atMs > saveMs) return undefined;
    let properties: ClientProperties | undefined;
    try {
      const from = await files.lookup(target.parent, backup.name);
      const to = await files.lookup(source.parent, source.name);
      if (from.kind !== "file" || to.kind !== "file" || from.inode === to.inode) return undefined;
      const found = await files.propertiesOf(from.inode);
      if (found?.headers === undefined || areDefaults(found, target.name)) return undefined;
      // The rest, such as the checksum, describes the backup's bytes.
      properties = { headers: found.headers, tags: found.tags };
      await files.update(to.inode, { kind: "setProperties", properties });
      return undefined;
    } catch (error) {
      // The backup may be gone or unreadable, which is no reason to fail the save.
      if (!(error instanceof WeirError)) throw error;
      return properties;
    }
  }
}

function areDefaults({ headers = {}, tags }: ClientProperties, name: string): boolean {
  const { "content-type": type, ...others } = headers;
  return type === contentTypeOf(name) && Object.keys({ ...others, ...tags }).length === 0;
}

function keyOf({ parent, name }: ParentAndName): string {
  return `${parent}/${name}`;
}
