/**
 * Remembers where listings have shown local files that have several hard links, so that a new name can join
 * the inode of a known one. These are only hints, which the state machine verifies.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { Link } from "../state/core/model.ts";

const maxFiles = 100_000;
/** Some of a file's names may have been renamed or removed since they were seen. */
const maxNames = 3;

export class LinkSightings {
  readonly #names = lru<string, readonly Link[]>(maxFiles);

  /** Records the entry, and returns it with the other names under which its file was seen. */
  note(parent: InodeId, entry: UfsEntry): UfsEntry {
    const { hostFile, name } = entry;
    if (hostFile === undefined) return entry;
    const seen = this.#names.get(hostFile) ?? [];
    const otherNames = seen.filter((each) => each.parent !== parent || each.name !== name);
    this.#names.set(hostFile, [{ parent, name }, ...otherNames].slice(0, maxNames));
    return { ...entry, otherNames };
  }
}
