/** The attributes and layout of an inode that is cached under a directory lease. */
import type { InodeId } from "../../lib/ids.ts";
import { type FileLayout, fileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { pack, PackedStatus, unpack } from "./packed.ts";

export class LeasedInode {
  readonly inode: InodeId;
  /** The Raft log position at which the cached attributes were last updated or invalidated. */
  position = 0;
  /**
   * Whether the cached attributes are up to date. `lagging` means that they are, except perhaps for
   * fields that can change without a lease recall, such as atime.
   */
  state: "current" | "lagging" | "unknown" = "unknown";
  /** The log index at which this client last set the atime. */
  touchedIndex = 0;
  /** Whether this client has ever received or requested the file's layout (its block locations). */
  isLocated = false;
  readonly #status = new PackedStatus();
  #statusPosition = 0;
  #layout: string | undefined;
  #token: BlockToken | undefined;

  constructor(status: FileStatus, position: number) {
    this.inode = status.inode;
    this.update(status, position);
  }

  /** The last known attributes. */
  get status(): FileStatus {
    return this.#status.get();
  }

  /** The last known layout, which may be of an earlier version. */
  get layout(): FileLayout | undefined {
    if (this.#layout === undefined) return undefined;
    const layout = unpack(fileLayout, this.#layout);
    return this.#token === undefined ? layout : fileLayout.with(layout, { tokens: [this.#token] });
  }

  /** `token` is shared by a page of the listing. Without it, the layout has its own. */
  setLayout(layout: FileLayout, token: BlockToken | undefined): void {
    this.#layout = pack(fileLayout, layout);
    this.#token = token;
    this.isLocated = true;
  }

  /**
   * Caches the attributes as of Raft log `position`. An undefined `status` invalidates them
   * instead.
   */
  update(status: FileStatus | undefined, position: number): void {
    // Store the newest attributes seen, even if a later change has already invalidated them.
    // Callers still use the last known mode of a directory.
    if (status !== undefined && position >= this.#statusPosition) {
      this.#status.set(status);
      this.#statusPosition = position;
    }
    if (position < this.position) return;
    this.position = position;
    this.state = status === undefined || status.attributesPending === true ? "unknown" : "current";
  }
}
