/**
 * Remembers where local files were seen or written, so that a new hard link can join the inode of a known
 * name. These are only hints, which the state machine verifies.
 */
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { PointReader } from "../metastore/types.ts";
import type { StateEvent } from "../state/context/context.ts";
import type { Link } from "../state/core/model.ts";
import { isLocalFingerprint, withUnknownCtime } from "../state/mounts/fingerprints.ts";
import { baseOf } from "../state/writeback/base-versions.ts";

const maxFiles = 100_000;
/** Some of a file's names may have been renamed or removed since they were seen. */
const maxNames = 3;

export class LinkSightings {
  readonly #reader: PointReader;
  /** The names of files with several hard links, by `hostFile`. */
  readonly #names = lru<string, readonly Link[]>(maxFiles);
  /** The name of any other file, by its fingerprint without the ctime, which `ln` changes. */
  readonly #onlyNames = lru<string, Link>(maxFiles);

  constructor(reader: PointReader) {
    this.#reader = reader;
  }

  /** Records the files that write-back has stored or moved. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind !== "ufsChanged") continue;
      for (const link of event.names) {
        const fingerprint = baseOf(this.#reader, link).object?.fingerprint;
        if (fingerprint !== undefined) this.#noteOnlyName(fingerprint, link);
      }
    }
  }

  /** Records the entry, and returns it with the other names under which its file was seen. */
  note(parent: InodeId, entry: UfsEntry): UfsEntry {
    const { kind, hostFile, name, fingerprint } = entry;
    if (hostFile === undefined) {
      if (kind === "file") this.#noteOnlyName(fingerprint, { parent, name });
      return entry;
    }
    const first = this.#onlyNames.get(withUnknownCtime(fingerprint));
    const seen = this.#names.get(hostFile) ?? [];
    const isOther = (link: Link, other: Link) =>
      link.parent !== other.parent || link.name !== other.name;
    const isNew = first !== undefined && seen.every((each) => isOther(each, first));
    const otherNames = (isNew ? [first, ...seen] : seen).filter((each) =>
      isOther(each, { parent, name }),
    );
    this.#names.set(hostFile, [{ parent, name }, ...otherNames].slice(0, maxNames));
    return { ...entry, otherNames };
  }

  #noteOnlyName(fingerprint: string, link: Link): void {
    if (isLocalFingerprint(fingerprint)) this.#onlyNames.set(withUnknownCtime(fingerprint), link);
  }
}
