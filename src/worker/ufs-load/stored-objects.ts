/** Asks a UFS what it has stored about an entry of a data set, beyond what its listings show. */
import type { Row } from "../../data-sets/page.ts";
import { isAsOf } from "../../lib/as-of.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { MountTarget } from "../../rpc/protocol/tasks.ts";
import { describeKey } from "../../ufs/object-store/key-listing.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";

export interface Store {
  readonly ufs: UnderFileSystem;
  /** In a versioned bucket, later versions are ignored. */
  readonly untilMs?: number | undefined;
  readonly signal: AbortSignal;
}

/** U+10FFFD in UTF-8. It sorts after nearly every character, and stores accept it in a key. */
export const lastCharacter = "\xf4\x8f\xbf\xbd";

/** Returns the attributes of this version of a file, or undefined if the UFS no longer has it. */
export async function statOfVersion(
  { ufs, signal }: Store,
  key: string,
  fingerprint: string,
): Promise<UfsStat | undefined> {
  if (capabilitiesOf(ufs).listsFromName) return describeKey(ufs, { key, fingerprint }, signal);
  const stat = await ufs.stat(key, "file").catch(undefinedOn("NotDirectory"));
  return stat?.fingerprint === fingerprint ? stat : undefined;
}

/** Returns the attributes of a marker or a link in a bucket, whose version only a listing tells. */
export async function statOfListed(store: Store, key: string): Promise<UfsStat | undefined> {
  const { ufs, untilMs, signal } = store;
  // This sorts just before the key, as "." does before "/".
  const last = key.charCodeAt(key.length - 1);
  let after =
    last > 1 && last < 0x80
      ? key.slice(0, -1) + String.fromCharCode(last - 1) + lastCharacter
      : key.replace(/[^\x80-\xbf][\x80-\xbf]*$/, "");
  for (let limit = 1; ; limit = 1000) {
    const page = await ufs.listKeys!("", { after, limit, untilMs, signal });
    const found = page.keys.find((each) => each.key >= key);
    if (found?.key === key) return describeKey(ufs, found, signal);
    if (found !== undefined || page.last) return undefined;
    after = page.keys.at(-1)!.key;
  }
}

/** Describes rows of one generation. It asks about each directory only once. */
export class StoredAttributes {
  readonly #store: Store;
  readonly #mount: Pick<MountTarget, "options">;
  readonly #directories = new Map<string, Promise<UfsStat | undefined>>();

  constructor(store: Store, mount: Pick<MountTarget, "options">) {
    this.#store = store;
    this.#mount = mount;
  }

  /** Returns undefined if the entry is gone, or has been replaced. */
  async of({ key, object }: Row): Promise<UfsStat | undefined> {
    if (object === undefined) return this.#ofDirectory(key);
    if (object.kind !== "symlink") return statOfVersion(this.#store, key, object.fingerprint);
    const stat = await this.#look(key, "symlink");
    return stat?.target === object.fingerprint ? stat : undefined;
  }

  #ofDirectory(key: string): Promise<UfsStat | undefined> {
    return this.#directories.getOrInsertComputed(key, async () => {
      const { ufs } = this.#store;
      if (key === "") return ufs.stat("");
      const own = await this.#look(key, "directory");
      const isPrefix =
        own === undefined ? capabilitiesOf(ufs).listsFromName : own.hasDefaultRights === true;
      if (!isPrefix) return own;
      // As on an ordinary mount, a prefix without stored rights takes those of its parent.
      const parent = await this.#ofDirectory(key.replace(/[^/]+\/$/, ""));
      return parent && { ...parent, mode: parent.mode & ~0o022, lacksMtime: true };
    });
  }

  async #look(key: string, kind: "directory" | "symlink"): Promise<UfsStat | undefined> {
    const { ufs, signal } = this.#store;
    const { listsFromName, hasVersions } = capabilitiesOf(ufs);
    if (!listsFromName) {
      const stat = await ufs.stat(key.replace(/\/$/, ""), kind).catch(undefinedOn("NotDirectory"));
      return stat?.kind === kind ? stat : undefined;
    }
    const listed = hasVersions ? await statOfListed(this.#store, key) : undefined;
    // Without versioning, an object that was written after the build is all that there is to know.
    if (listed !== undefined || isAsOf(this.#mount)) return listed;
    return describeKey(ufs, { key }, signal);
  }
}
