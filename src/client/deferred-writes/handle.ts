/**
 * A handle to a new file that so far exists only in client memory. Once the file is committed to
 * the masters, calls are forwarded to an ordinary handle. With `fuse.deferCommits`, this class also
 * wraps the handles of existing files, so that their writes wait for earlier queued changes.
 *
 * Invariant: calls that wait for a commit are forwarded in the order in which they arrived.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type {
  FileHandle,
  HandleState,
  Loan,
  LocalFile,
  Planned,
  ReadRange,
} from "../file-system.ts";
import { BufferedFile } from "./buffered-file.ts";
import type { PendingChanges } from "./pending-changes.ts";

export class DeferredHandle implements FileHandle {
  readonly #pending: PendingChanges;
  readonly #inode: InodeId;
  readonly #file: BufferedFile | undefined;
  readonly #wrapped: FileHandle | undefined;
  #turn: Promise<unknown> = Promise.resolve();
  /**
   * Set if closing the file queued its commit. With `fuse.deferCommits`, the close then returns
   * without waiting for that commit.
   */
  #isFinished = false;

  constructor(pending: PendingChanges, inode: InodeId, source: BufferedFile | FileHandle) {
    this.#pending = pending;
    this.#inode = inode;
    if (source instanceof BufferedFile) this.#file = source;
    else this.#wrapped = source;
  }

  get #ordinary(): FileHandle | undefined {
    return this.#wrapped ?? this.#file!.handle;
  }

  get state(): HandleState | undefined {
    if (this.#ordinary !== undefined) return this.#ordinary.state;
    const wrote = this.size > 0;
    return { isDirty: wrote || this.#file!.failure !== undefined, wrote, draft: this.draft };
  }

  get status(): FileStatus {
    return (this.#ordinary ?? this.#file!).status;
  }

  get size(): number {
    return (this.#ordinary ?? this.#file!.status).size;
  }

  get draft(): FileStatus["draft"] {
    return this.#ordinary === undefined ? "new" : this.#ordinary.draft;
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    const part = this.#buffered(offset, length);
    return part ? Uint8Array.from(part) : (await this.#committed()).read(offset, length);
  }

  async readInto(target: Uint8Array, offset: number): Promise<number> {
    const part = this.#buffered(offset, target.length);
    if (part === undefined) return (await this.#committed()).readInto(target, offset);
    target.set(part);
    return part.length;
  }

  plan(range: ReadRange): Planned {
    return this.#ordinary?.plan?.(range);
  }

  async write(
    offset: number | undefined,
    data: Uint8Array,
    loan?: Loan,
    mayContinue?: boolean,
  ): Promise<void> {
    if (this.#file?.write(offset, data) === true) return;
    await (await this.#committed("queue")).write(offset, data, loan, mayContinue);
  }

  async truncate(size: number): Promise<void> {
    const guard = this.#pending.guardRemoval(this.#inode);
    const handle = await this.#committed("queue");
    if (size < handle.size) guard();
    await handle.truncate(size);
  }

  async extend(size: number): Promise<void> {
    await (await this.#committed("queue")).extend(size);
  }

  async punch(from: number, to: number): Promise<void> {
    await (await this.#committed("queue")).punch(from, to);
  }

  async seek(offset: number, whence: "data" | "hole"): Promise<number | undefined> {
    return (await this.#committed()).seek(offset, whence);
  }

  async localFile(): Promise<LocalFile | undefined> {
    return this.#ordinary?.localFile();
  }

  async flush(isLastClose?: () => Promise<boolean>): Promise<void> {
    const file = this.#file;
    // Do not treat a file as finished while it is empty, unless its mtime was set. For `cmd >
    // file`, the shell closes a duplicate descriptor before `cmd` writes anything, and that close
    // must not cause an empty file to be written to the UFS.
    if (file !== undefined && (file.status.size > 0 || file.hasFinalTime)) this.#finish();
    // A lock file or mkstemp(3) file often stays empty, and no shell opens one, so this close is
    // its last. Finishing it takes one command. As a draft it would cost three more log entries.
    if (file?.creation.options.isTemporary === true && !this.#closesAtOnce) this.#finish();
    if (this.#closesAtOnce) return;
    file?.commit("empty");
    await (await this.#committed()).flush(isLastClose);
  }

  async sync(): Promise<void> {
    if (this.#file !== undefined && this.#file.status.size > 0) this.#file.commit("synced");
    await (await this.#committed("queue")).sync();
    this.#pending.report(this.#inode);
  }

  close(): Promise<void> {
    return this.#close((handle) => handle.close());
  }

  abandon(options?: { readonly discard?: boolean }): Promise<void> {
    return this.#close((handle) => handle.abandon(options));
  }

  async #close(close: (handle: FileHandle) => Promise<void>): Promise<void> {
    if (this.#file?.isOpen === false) return;
    this.#finish();
    try {
      if (!this.#closesAtOnce) await close(await this.#committed());
    } finally {
      if (this.#file !== undefined) this.#file.isOpen = false;
    }
  }

  #finish(): void {
    this.#isFinished ||= this.#file?.isBuffering === true;
    this.#file?.commit("finished");
  }

  get #closesAtOnce(): boolean {
    const { queue, files } = this.#pending;
    if (this.#file === undefined || !queue.isOrdered) return false;
    return this.#file.isBuffering || (this.#isFinished && files.has(this.#inode));
  }

  #buffered(offset: number, length: number): Uint8Array | undefined {
    const file = this.#file;
    return file?.isBuffering === true ? file.data.subarray(offset, offset + length) : undefined;
  }

  /**
   * Waits until this file is committed to the masters, and returns the underlying handle. With
   * scope "queue" and `fuse.deferCommits` on, waits for all queued changes.
   */
  #committed(scope: "file" | "queue" = "file"): Promise<FileHandle> {
    const { queue } = this.#pending;
    this.#file?.commit("draft");
    const committed = this.#turn.then(async () => {
      if (scope === "queue" && queue.isOrdered) await queue.wait();
      else await this.#pending.settle(this.#inode);
      if (this.#ordinary !== undefined) return this.#ordinary;
      const text = `Cannot use inode ${this.#inode}: the handle is closed`;
      throw this.#file?.failure ?? new WeirError("InvalidArgument", text);
    });
    this.#turn = committed.catch(() => undefined);
    return committed;
  }
}
