/**
 * Keeps the data of deferred creates that the masters refused after the mount had lost its lease
 * or its session. It creates them again with new inode ids, and never replaces anything.
 */
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { maxNameBytes } from "../../rpc/protocol/namespace.ts";
import type { NewFile, NewNode, Operation } from "../commit/operations.ts";
import type { InodeClient } from "../inode-client.ts";

const maxCopies = 100;

export class Salvage {
  /** The inodes that stand in for those that could not be created. */
  readonly #copies = new Map<InodeId, InodeId>();

  /** Keeps what it can of a failed operation, and returns the error to report. Never rejects. */
  async keep(client: InodeClient, operation: Operation, cause: WeirError): Promise<WeirError> {
    // Programs do not expect errors about names from close(2) or fsync(2), so those become EIO.
    const isConflict = hasCode(cause, "AlreadyExists", "NotFound", "NotEmpty", "VersionConflict");
    if (!isConflict && !hasCode(cause, "SessionExpired", "LeaseLost", "Cancelled")) return cause;
    if (operation.kind === "setAttributes") {
      // Without its chmod or chown, what is created again could be open to other users.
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
    // The response to a successful command may have been lost with the session.
    const existing = await client.getStatus(inode).catch(undefinedOn("NotFound"));
    if (existing !== undefined && existing.size >= (size ?? 0)) return undefined;
    const parent = this.#copies.get(original.parent) ?? original.parent;
    for (let copy = 0; copy <= (size === 0 ? 0 : maxCopies); copy++) {
      const suffix = copy === 0 ? "" : `.conflict-${copy}`;
      const name = original.name.slice(0, maxNameBytes - suffix.length) + suffix;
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
