/**
 * Admits writes to a writer's log, and starts the uploads and commits that make space for more.
 *
 * Invariant: a write waits for the lease and for space in the log, but for nothing else.
 */
import { WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { Loan } from "../file-system.ts";
import type { Commits } from "./commits.ts";
import { WriterOperations, type WriterParts } from "./writer-parts.ts";

/** A background commit starts when a writer has filled this fraction of its buffer allowance. */
const commitAheadPart = 2 / 3;
/** Maximum number of written ranges per commit. Applying a larger one would stall the masters. */
const pendingPiecesLimit = 500;

export class Admission extends WriterOperations {
  readonly #commits: Commits;
  #pumping: Promise<void> | undefined;
  #committingAhead: Promise<void> | undefined;
  /** The last write that is blocked until a commit makes space. Later writes queue behind it. */
  #throttled: Promise<void> | undefined;
  /** Total size of the writes that are waiting for the write lease. */
  #leasingBytes = 0;
  #hasSplitWrite = false;

  constructor(parts: WriterParts, commits: Commits) {
    super(parts);
    this.#commits = commits;
  }

  /** A write was split over several commits, so a failure may leave a part of it applied. */
  get hasSplitWrite(): boolean {
    return this.#hasSplitWrite;
  }

  /** The last write that waits for a commit to make space. */
  get throttled(): Promise<void> | undefined {
    return this.#throttled;
  }

  /** The running background commit, which never rejects. */
  get committingAhead(): Promise<void> | undefined {
    return this.#committingAhead;
  }

  /** Buffers a write, waiting while the buffer is full. An undefined `offset` appends to the file. */
  async write(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    if (this.#throttled === undefined && this.#fits(data.length))
      return this.#append(offset, data, loan);
    const run = () => this.#writeInParts(offset, data, loan);
    const writing = (this.#throttled = (this.#throttled ?? Promise.resolve()).then(run, run));
    try {
      await writing;
    } catch (error) {
      throw this.#hasSplitWrite && error instanceof WeirError ? withOutcomeUnknown(error) : error;
    } finally {
      if (this.#throttled === writing) this.#throttled = undefined;
    }
  }

  /**
   * Returns whether `bytes` more can be buffered without exceeding the size limit of one commit.
   */
  #fits(bytes: number): boolean {
    const heldBytes = this.upload.unpublishedBytes + this.#leasingBytes;
    return heldBytes + bytes <= this.targets.budget.commitBytes;
  }

  /** Commits buffered data to make space for a write. Splits the write if it exceeds one commit. */
  async #writeInParts(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    const { budget } = this.targets;
    await budget.refresh();
    for (let done = 0; done < data.length;) {
      const part = data.subarray(done, done + budget.commitBytes);
      if (!this.#fits(part.length)) await this.#committingAhead;
      if (!this.#fits(part.length)) await this.#commits.commitPending();
      const isWhole = part.length === data.length;
      this.#hasSplitWrite ||= !isWhole;
      await this.#append(
        offset === undefined ? undefined : offset + done,
        part,
        isWhole ? loan : undefined,
      );
      done += part.length;
    }
  }

  async #append(offset: number | undefined, data: Uint8Array, loan?: Loan): Promise<void> {
    while (!this.state.takesWrites) {
      this.state.check();
      this.#leasingBytes += data.length;
      try {
        await this.state.enqueue(async () => {
          if (this.state.name !== "unleased") return;
          await this.file.recoverIfDerived();
          await this.lease.take({ append: offset === undefined });
        });
      } finally {
        this.#leasingBytes -= data.length;
      }
    }
    this.file.write(offset, data, loan);
    this.lease.used(data.length);
    if (this.upload.hasBatch) this.#pump();
    this.targets.budget.hold(this.file);
    const filled = this.upload.unpublishedBytes / this.upload.allowedBytes;
    if (filled > commitAheadPart) this.#commitAhead();
    const isCommitting = this.#committingAhead !== undefined;
    if (this.file.pending.count > pendingPiecesLimit) await this.#commits.commitPending();
    else if (filled > 1) await this.#committingAhead;
    else if (this.upload.isBehind({ isCommitting })) await this.#pumping;
    this.state.check();
  }

  /** Sends full chunks in the background. */
  #pump(): void {
    this.#pumping ??= this.state
      .transfer(() => this.upload.send(this.file.log.end))
      .finally(() => {
        this.#pumping = undefined;
      });
  }

  /** Starts a background commit to free space in the write buffer. */
  #commitAhead(): void {
    this.#committingAhead ??= this.#commits.commitPending().finally(() => {
      this.#committingAhead = undefined;
    });
  }
}
