/**
 * Records in a hidden object how far a directory rename has copied, so that any worker can resume
 * it without examining the finished copies again. A refused or stale checkpoint costs only
 * requests, because a copy must also have its source's ETag in a listing.
 */
import { createHash } from "node:crypto";
import { renamesDirectory } from "../../lib/reserved-names.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { requirePermit } from "../errors.ts";
import type { OperationControl } from "../types.ts";
import { below } from "./keys.ts";
import type { ObjectStore } from "./store.ts";

/** Objects that are copied between two checkpoints. A smaller directory gets none. */
export const objectsPerCheckpoint = 48;
const metadataName = "weir-copied-through";

export class RenameCheckpoint {
  readonly #store: ObjectStore;
  readonly #source: string;
  readonly #key: string;
  readonly #operation: string;
  #mayExist = false;

  constructor(
    store: ObjectStore,
    { source, target }: { readonly source: string; readonly target: string },
    operation: string,
  ) {
    const name = createHash("sha256")
      .update(JSON.stringify([source, target]))
      .digest("hex");
    this.#store = store;
    this.#source = source;
    this.#key = `${below(store.root)}${renamesDirectory}/${name}`;
    this.#operation = operation;
  }

  /** Returns the source key up to which an earlier attempt has copied everything, if known. */
  async read(): Promise<string | undefined> {
    const head = await this.#store.head(this.#key, this.#operation).catch(ignoreRefusal);
    const stored = head?.Metadata?.[metadataName];
    this.#mayExist = stored !== undefined;
    return stored && this.#source + Buffer.from(stored, "base64url").toString();
  }

  async write(key: string, control: OperationControl): Promise<void> {
    const stored = Buffer.from(key.slice(this.#source.length)).toString("base64url");
    requirePermit(control, this.#operation);
    this.#mayExist = true;
    await this.#store
      .putEmpty(this.#key, { [metadataName]: stored }, this.#operation)
      .catch(ignoreRefusal);
  }

  /** Deletes the checkpoint if one was read or written. */
  async remove(): Promise<void> {
    if (this.#mayExist) await this.#store.delete(this.#key, this.#operation).catch(ignoreRefusal);
    this.#mayExist = false;
  }
}
