/** Truncates, extends and punches a file, in order with the writes of its writer. */
import { toWeirError, type WeirError } from "../../lib/errors.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { retryWhileBusy } from "../retry-while-busy.ts";
import type { FlushOptions } from "./commits.ts";
import { revertTruncation } from "./draft.ts";
import type { Changed } from "./lease.ts";
import { requirePossibleSize } from "./pending-file.ts";
import { WriterOperations, type WriterParts } from "./writer-parts.ts";

export interface TruncateOptions {
  /** Also acquires the write lease, atomically with the truncation. */
  readonly lease?: boolean;
  /**
   * The handle that truncates. If `size` is 0, write-back is deferred until this handle has
   * finished writing the new content.
   */
  readonly holder?: object | undefined;
  /** The file as that handle has seen it. */
  readonly opened?: FileStatus;
}

type TruncateFlags = Pick<
  Extract<ClientCommand, { kind: "truncate" }>,
  "draft" | "movedIndex" | "allocates"
>;

interface Writer {
  flush(options: FlushOptions): Promise<void>;
  lose(cause: WeirError): void;
}

export class SizeChanges extends WriterOperations {
  readonly #writer: Writer;

  constructor(parts: WriterParts, writer: Writer) {
    super(parts);
    this.#writer = writer;
  }

  /** Commits earlier writes, then changes the file's size. */
  async truncate(size: number, options: TruncateOptions = {}): Promise<void> {
    requirePossibleSize(this.inode, size);
    const holder = size === 0 ? options.holder : undefined;
    // Register this handle as overwriting the file before any await. Otherwise closing another
    // handle could mark the overwrite as finished, and the empty file would be written back.
    if (holder !== undefined) this.draft.holders.add(holder);
    const movedIndex = options.opened && (options.opened.movedIndex ?? 0);
    const send = async () => {
      const leasing = options.lease === true && this.lease.held === undefined;
      const draft = holder === undefined ? undefined : true;
      const flags = { draft, movedIndex };
      const sent = leasing ? this.#leaseAndTruncate(size, flags) : this.#sendTruncate(size, flags);
      const changed = await sent.catch((thrown: unknown) => {
        const error = toWeirError(thrown, this.#truncating(size));
        // The masters may have emptied the file and begun a draft, while the program sees a failed
        // call and will write nothing. Restore the old content, and let no write build on it.
        if (draft && error.outcome === "unknown") {
          this.#writer.lose(error);
          void revertTruncation(this.inode, this.targets);
        }
        throw thrown;
      });
      const kind = changed.status?.draft;
      const session = this.targets.session.current;
      if (holder && kind && session) this.draft.begin(session, kind, holder);
      return changed;
    };
    await this.#change(send, { replacesAll: size === 0 }).catch((error: unknown) => {
      if (holder !== undefined && this.draft.kind === undefined) this.draft.holders.delete(holder);
      throw error;
    });
    if (size === 0) this.file.isEmptied = true;
  }

  /** Commits earlier writes and grows the file to at least `size` bytes. Never shrinks it. */
  async extend(size: number, flags: TruncateFlags = { allocates: true }): Promise<void> {
    this.state.check();
    requirePossibleSize(this.inode, size);
    if (this.state.takesWrites && size <= this.file.size) return;
    await this.#change(async () => {
      // Take the write lease before checking the size. Otherwise another client could append in
      // between, and the truncation would cut off its data.
      if (this.lease.held === undefined) await this.lease.take();
      return this.file.size < size ? this.#sendTruncate(size, flags) : undefined;
    });
  }

  /** Commits earlier writes and punches a hole at [from, to). */
  async punch(from: number, to: number): Promise<void> {
    requirePossibleSize(this.inode, to);
    const command = { kind: "punch", inode: this.inode, from, to } as const;
    const operation = `Cannot punch a hole in inode ${this.inode}`;
    await this.#change(async () => {
      // Take the lease in a separate request. A large punch is applied in steps, and in an atomic
      // batch with the lease each unfinished step would be rolled back.
      if (this.lease.held === undefined) await this.lease.take();
      return this.targets.session.execute(command, operation);
    });
  }

  /**
   * Commits earlier writes, then calls `send` to truncate, extend or punch the file. `send` returns
   * undefined if there was nothing to do.
   */
  async #change(
    send: () => Promise<Changed | undefined>,
    { replacesAll = false }: { readonly replacesAll?: boolean } = {},
  ): Promise<void> {
    this.state.check();
    if (this.file.dirty) await this.#writer.flush({ release: false, sync: false });
    if (this.lease.held === undefined && !replacesAll) await this.file.recoverIfDerived();
    await this.state.enqueue(async () => {
      this.state.check();
      const wasHeld = this.lease.held !== undefined;
      // The command would outdate the status of a spare lease.
      await this.targets.spares?.release(this.inode);
      const changed = await retryWhileBusy(this.targets, () => {
        this.targets.cleanup.requireNoRollback(this.inode);
        return send();
      });
      if (changed === undefined) return;
      if (!this.file.dirty) this.file.mtime = undefined;
      const { status, ...at } = changed;
      const fresh = status ?? (await this.targets.fetchStatus(this.inode));
      // If we did not hold the lease, other clients may have written before this command, so check
      // again whether the file's existing data is on disk.
      if (!wasHeld) this.durability.checkBase(fresh);
      const resizedFrom =
        fresh.size === this.file.status.size ? undefined : this.file.status.version;
      this.file.status = fresh;
      // Writes buffered while the command was in flight apply after it, so they can extend the new
      // size.
      this.file.size = Math.max(fresh.size, this.file.pending.end);
      if (fresh.size === 0) this.durability.synced(fresh.version);
      // Pass the new version as the previous one too, so that it is not recorded as written by this
      // client. If the command was a no-op, that version may be another client's.
      this.targets.onCommitted(fresh, at, fresh.version, resizedFrom);
    });
  }

  #sendTruncate(size: number, flags?: TruncateFlags): Promise<Changed> {
    const command = { kind: "truncate", inode: this.inode, size, ...flags } as const;
    const session = this.draft.requiredSession;
    return this.targets.session.execute(command, this.#truncating(size), { session });
  }

  async #leaseAndTruncate(size: number, flags: TruncateFlags): Promise<Changed> {
    const command = { kind: "truncate", inode: this.inode, size, ...flags } as const;
    const { leased, changed } = await this.lease.takeWith(command, this.#truncating(size));
    if (this.lease.held !== undefined) this.state.enter("leased");
    this.file.policy = leased.status ?? {};
    return changed;
  }

  #truncating(size: number): string {
    return `Cannot truncate inode ${this.inode} to ${size} bytes`;
  }
}
