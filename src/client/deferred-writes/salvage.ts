/**
 * Rescues new files that the client had buffered, but that the masters rejected because the client
 * lost its directory lease or session. Creates them again with new inode ids, as `.NAME.conflict-N`
 * if the name is now taken. Never overwrites anything.
 */
import { copyName } from "../../lib/copy-names.ts";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { NewFile, NewNode, Operation } from "../commit/operations.ts";
import type { InodeClient } from "../inode-client.ts";

const maxCopies = 100;

export class Salvage {
  /** Maps each inode id whose create failed to the id under which it was created again. */
  readonly #copies = new Map<InodeId, InodeId>();

  /**
   * Tries to rescue the file, directory or attribute change of a failed operation. Returns the
   * error to report to the program, and never throws.
   */
  async keep(client: InodeClient, operation: Operation, cause: WeirError): Promise<WeirError> {
    // The error will be reported by close(2) or fsync(2), where programs do not expect EEXIST or
    // ENOENT. Such conflicts are therefore turned into EIO below.
    const isConflict = hasCode(cause, "AlreadyExists", "NotFound", "NotEmpty", "VersionConflict");
    if (!isConflict && !hasCode(cause, "SessionExpired", "LeaseLost", "Cancelled")) return cause;
    if (operation.kind === "setAttributes") {
      // Apply the chmod or chown to the re-created inode, which could otherwise be left accessible
      // to other users.
      const inode = this.#copies.get(operation.inode) ?? operation.inode;
      await client.commits.commitInOrder([{ ...operation, inode }]);
    }
    const name =
      "reserved" in operation
        ? await this.#copy(client, operation).catch(() => undefined)
        : undefined;
    const kept = name === undefined ? "" : `; it was created again as "${name}"`;
    return new WeirError("Lost", cause.message + kept, { cause, outcome: "unknown" });
  }

  async #copy(client: InodeClient, original: NewFile | NewNode): Promise<string | undefined> {
    const { inode } = original.reserved;
    const size = original.kind === "createFile" ? original.data.length : undefined;
    // Check whether the create succeeded after all, and only its response was lost.
    const existing = await client.getStatus(inode).catch(undefinedOn("NotFound"));
    if (existing !== undefined && existing.size >= (size ?? 0)) return undefined;
    const parent = this.#copies.get(original.parent) ?? original.parent;
    for (let copy = 0; copy <= (size === 0 ? 0 : maxCopies); copy++) {
      const name = copy === 0 ? original.name : copyName(original.name, "conflict", copy);
      if (await client.lookup(parent, name).catch(undefinedOn("NotFound"))) continue;
      const reserved = await client.commits.reserve();
      const created = client.commits.commit({ ...original, parent, name, reserved });
      if ((await created.catch(undefinedOn("AlreadyExists"))) === undefined) continue;
      this.#copies.set(inode, reserved.inode);
      return name;
    }
    return undefined;
  }
}
