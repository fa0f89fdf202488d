/**
 * A new small file that exists only in this client's memory until it is committed to the masters.
 *
 * Invariants
 * 1. Changes are accepted only while `isBuffering`. A method that cannot buffer a change returns
 *    false and has no effect.
 * 2. If the file is still open when it is committed, later I/O goes through a normal `FileHandle`.
 */
import { maxPutBytes } from "../../blocks/write/put.ts";
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { mayAccess, permission } from "../../rpc/inode-rules/access.ts";
import { timeOfChange } from "../../rpc/inode-rules/change-times.ts";
import { timestampAt } from "../../rpc/inode-rules/relatime.ts";
import { maxXattrNameBytes, namespaceOf } from "../../rpc/inode-rules/xattr.ts";
import { isMemoryOnly, type ToDisk } from "../../rpc/protocol/durability.ts";
import type { Actor, FileStatus } from "../../rpc/protocol/namespace.ts";
import { maxNewFileChanges, type NewFileChange } from "../../rpc/protocol/reserved-inodes.ts";
import type { NewFile, ReservedInode } from "../commit/operations.ts";
import type { AttributeChanges, CreateOptions, FileHandle } from "../file-system.ts";
import type { InodeUpdate } from "../inode-updates.ts";
import type { InodeClient } from "../inode-client.ts";
import type { Effects, Overlay } from "./overlay.ts";
import { asChmod, withAttributes } from "./predictions.ts";
import type { CommitQueue } from "./queue.ts";

/** A file is buffered for at most this long, and is then committed even if it is still open. */
const maxAgeMs = 1000;
const maxBufferedXattrBytes = 4096;

interface FileHost {
  readonly overlay: Overlay;
  readonly queue: CommitQueue;
  readonly clock: Clock;
  readonly files: Map<InodeId, BufferedFile>;
  readonly buffering: Set<BufferedFile>;
}

interface Creation {
  readonly client: InodeClient;
  /** The user who created the file. The masters apply all buffered changes as this user. */
  readonly caller: Actor;
  readonly reserved: ReservedInode;
  readonly options: CreateOptions;
  readonly effects: Effects;
}

export class BufferedFile {
  readonly creation: Creation;
  readonly xattrs = new Map<string, Uint8Array>();
  isOpen = true;
  /**
   * True once the mtime was set explicitly, which suggests that the program has finished writing.
   */
  hasFinalTime = false;
  status: FileStatus;
  handle: FileHandle | undefined;
  failure: WeirError | undefined;
  readonly #host: FileHost;
  readonly #changes: NewFileChange[] = [];
  readonly #cancelTimer: () => void;
  #buffer = Buffer.alloc(0);

  constructor(host: FileHost, creation: Creation) {
    this.#host = host;
    this.creation = creation;
    this.status = creation.effects.statuses[0]!;
    this.#cancelTimer = host.clock.after(maxAgeMs, () => this.commit("visible"));
    host.overlay.add(creation.effects);
    host.files.set(this.status.inode, this);
    host.buffering.add(this);
  }

  get isBuffering(): boolean {
    return this.#host.buffering.has(this);
  }

  get data(): Uint8Array {
    return this.#buffer.subarray(0, this.status.size);
  }

  /**
   * Buffers a write. Returns false if buffering has ended, or if the write would leave a hole or
   * make the file too large.
   */
  write(offset: number | undefined, data: Uint8Array): boolean {
    const { size } = this.status;
    const from = this.creation.options.append === true ? size : (offset ?? size);
    const to = from + data.length;
    if (!this.isBuffering || from > size || to > maxPutBytes) return false;
    if (data.length === 0) return true;
    if (to > this.#buffer.length) {
      const larger = Buffer.allocUnsafe(Math.min(maxPutBytes, Math.max(to, 2 * size)));
      larger.set(this.data);
      this.#buffer = larger;
    }
    this.#buffer.set(data, from);
    const now = this.#now();
    this.#setStatus({ ...this.status, size: Math.max(size, to), mtime: now, ctime: now });
    return true;
  }

  setAttributes(changes: AttributeChanges): boolean {
    const status = withAttributes(this.creation.caller, this.status, changes, this.#now());
    if (status === undefined || !this.#acceptsChanges) return false;
    const { mode, uid, gid } = changes;
    if ((mode ?? uid ?? gid) !== undefined)
      this.#changes.push({ kind: "setAttributes", mode, uid, gid });
    this.hasFinalTime ||= changes.mtime !== undefined;
    this.#setStatus(status);
    return true;
  }

  setXattr(change: Extract<InodeUpdate, { kind: "setXattr" }>): boolean {
    const chmod = asChmod(this.status, change);
    if (chmod !== undefined) return this.setAttributes(chmod);
    const { name, value: bytes, how } = change;
    const isPlain =
      namespaceOf(name) === "user" && name.length <= maxXattrNameBytes && !name.includes("\0");
    if (!isPlain || bytes.length > maxBufferedXattrBytes || !this.#acceptsChanges) return false;
    if (how === (this.xattrs.has(name) ? "create" : "replace")) return false;
    if (!mayAccess(this.creation.caller, this.status, permission.write)) return false;
    const value = Uint8Array.from(bytes);
    this.xattrs.set(name, value);
    this.#changes.push({ kind: "setXattr", name, value, how });
    this.#setStatus({ ...this.status, hasXattrs: true, ctime: this.#now() });
    return true;
  }

  /**
   * Stops buffering and queues the file's creation on the masters.
   * - `finished`: creates the complete file with one command.
   * - `draft`: creates it as still being written, and moves the data to a normal handle,
   *   uncommitted.
   * - `empty`: like `draft`, for a file without data. It takes no write lease, which a close would
   *   have to release with another command.
   * - `visible`: like `draft`, but also commits the data so far, so that other clients can read it.
   * - `synced`: creates it with its data, which is not empty, and keeps it open for an fsync.
   */
  commit(as: "finished" | "draft" | "empty" | "visible" | "synced"): void {
    if (!this.#host.buffering.delete(this)) return;
    this.#cancelTimer();
    const { client, reserved, options, effects } = this.creation;
    const { parent, name } = effects.created!;
    const { mode, uid, gid, umask } = options;
    const { atime, mtime, ctime, size, version } = this.status;
    const operation: NewFile = {
      kind: "createFile",
      parent,
      name,
      reserved,
      mode,
      uid,
      gid,
      umask,
      data: this.data,
      toDisk: this.#toDisk({ isFsync: as === "synced" }),
      changes: this.#changes,
      times: { atime, mtime, ctime },
      seenAt: effects.statuses[0]!.ctime,
    };
    if ((as === "finished" || as === "synced") && size > 0)
      this.#setStatus({ ...this.status, version: version + 1 });
    const commitOpen = async () => {
      const withoutLease = as === "empty";
      this.handle = await client.commits.commitOpen(operation, { ...options, withoutLease });
      if (as === "visible") await client.commits.commitWrites(reserved.inode);
    };
    const commitToSync = async () => {
      this.handle = await client.commits.commitToSync(operation, options);
    };
    const commitAlone = as === "finished" ? undefined : as === "synced" ? commitToSync : commitOpen;
    this.#host.queue.push({
      client,
      operation,
      effects,
      commitAlone,
      onEnded: (outcome) => this.#onEnded(outcome),
    });
  }

  /** An fsync goes on to sync the handle, and a deferred close promises nothing, so neither insists. */
  #toDisk({ isFsync }: { readonly isFsync: boolean }): ToDisk | undefined {
    if (isFsync) return isMemoryOnly(this.status) ? undefined : "preferred";
    if (!this.creation.client.syncsAtClose) return undefined;
    return this.#host.queue.isOrdered ? "preferred" : "required";
  }

  #onEnded(outcome: FileStatus | WeirError | undefined): void {
    const { client, options } = this.creation;
    this.#host.files.delete(this.status.inode);
    this.#buffer = Buffer.alloc(0);
    if (outcome instanceof WeirError) this.failure = outcome;
    else if (!this.isOpen) void this.handle?.close().catch(() => undefined);
    else if (outcome !== undefined) this.handle = client.commits.openCommitted(outcome, options);
  }

  get #acceptsChanges(): boolean {
    return this.isBuffering && this.#changes.length < maxNewFileChanges;
  }

  #setStatus(status: FileStatus): void {
    this.status = status;
    this.#host.overlay.update(status);
  }

  #now() {
    return timeOfChange(timestampAt(this.#host.clock.wallMs()), this.status);
  }
}
