/**
 * Decides whether an object of a data set may be stored as its public copy (security/public-copies.ts).
 * The rights arrive with the object's download. They take a request of their own only if the bytes are
 * already here, or the UFS sends none with them.
 */
import type { BlockFileId, UfsSource } from "../../blocks/types.ts";
import { isPublic } from "../../data-sets/rights.ts";
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WriteId } from "../../lib/ids.ts";
import { rowKeyOf, splitSealed, unsealRow } from "../../security/sealed-rows.ts";
import type { ReadAttributes } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { statOfVersion } from "./stored-objects.ts";
import type { UfsReadsOptions } from "./ufs-reads.ts";

/** Its code makes a client ask the masters for another layout, as it does for a changed object. */
export class NotPublic extends WeirError {
  constructor() {
    super("Stale", "Cannot read the public copy of an object: not everyone may read it");
  }
}

export type Seen = ReadAttributes & Pick<UfsStat, "writtenSec">;

/** An object under its plain id, and the time of writing that the index has for it. */
export interface PlainObject extends Pick<UfsSource, "mountId" | "path" | "fingerprint"> {
  readonly blockFile: BlockFileId;
  readonly writtenSec: number;
}

/** About 20 MB. */
const maxRemembered = 2 ** 17;

export class ObjectRights {
  readonly #mounts: UfsReadsOptions["mounts"];
  readonly #seen = lru<WriteId, Seen>(maxRemembered);

  constructor(mounts: UfsReadsOptions["mounts"]) {
    this.#mounts = mounts;
  }

  /** Returns the fingerprint by which the UFS knows an object of an index. It must reach no client. */
  async fingerprintOf(object: Omit<PlainObject, "writtenSec">): Promise<string> {
    const { mountId, blockFile, fingerprint } = object;
    if (splitSealed(fingerprint) === undefined) return fingerprint;
    return unsealRow(rowKeyOf(await this.#mounts.hiddenKey!(), mountId), blockFile, fingerprint);
  }

  note({ writeId }: BlockFileId, { mode, uid, gid, acls, mtime, writtenSec }: Seen): void {
    this.#seen.set(writeId, { mode, uid, gid, acls, mtime, writtenSec });
  }

  /** Returns the attributes that a request has shown, unless the index knows of a later change. */
  known({ blockFile, writtenSec }: PlainObject): Seen | undefined {
    const seen = this.#seen.get(blockFile.writeId);
    return (seen?.writtenSec ?? -1) >= writtenSec ? seen : undefined;
  }

  /** Like `known`, but asks the UFS if necessary. @throws WeirError `Stale` if the object has changed */
  async find(object: PlainObject, signal: AbortSignal): Promise<Seen> {
    const known = this.known(object);
    if (known !== undefined) return known;
    const ufs = await this.#mounts.get(object.mountId);
    const stat = await statOfVersion(
      { ufs, signal },
      object.path,
      await this.fingerprintOf(object),
    );
    if (stat === undefined)
      throw new WeirError("Stale", `Cannot read "${object.path}": it has changed`);
    this.note(object.blockFile, stat);
    return stat;
  }
}

/** @throws NotPublic */
export function requirePublic(rights: Seen | undefined): void {
  if (rights !== undefined && !isPublic(rights)) throw new NotPublic();
}
