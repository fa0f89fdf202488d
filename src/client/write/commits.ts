/** Publishes a writer's buffered writes: uploads them, and sends the masters their extents. */
import { assert } from "../../lib/assert.ts";
import { hasCode, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { retryWhileBusy } from "../retry-while-busy.ts";
import type { Executed } from "../session/session.ts";
import type { DraftOutcome } from "./draft.ts";
import { WriterOperations } from "./writer-parts.ts";

type Commit = Extract<ClientCommand, { kind: "commit" }>;

export interface FlushOptions {
  readonly release: boolean;
  readonly sync: boolean;
  readonly endDraft?: DraftOutcome | undefined;
  /** The program may open the file again at once, so a spare lease can pay off. */
  readonly mayReopen?: boolean;
  /** The flush stands for a close(2) of a descriptor that has written. */
  readonly closes?: boolean;
}

export class Commits extends WriterOperations {
  /** The last version that the masters know to be closed, during an overwrite. */
  #closedVersion = 0;

  /**
   * Commits all earlier writes. `release` also gives up the write lease, which allows write-back.
   * `sync` puts the bytes on disk if possible (see `isSynced`). `endDraft` tells the masters
   * whether the writing of a new or overwritten file was completed or abandoned.
   */
  async flush(options: FlushOptions): Promise<void> {
    this.state.check();
    await this.state.transfer(async () => {
      this.draft.check();
      const { end } = this.file.log;
      const closes = options.closes === true && this.#mustReportClose;
      // A writer that was idle has given up its lease, and only a commit can report the close.
      if (closes && this.lease.held === undefined) await this.lease.take();
      await this.commit({ ...options, closes });
      if (closes) this.#closedVersion = this.file.status.version;
      if (options.release || options.sync) this.durability.notePromise();
      const laterBytes = this.file.log.end - end;
      assert(this.upload.unpublishedBytes <= laterBytes, "a flush leaves a write uncommitted");
      if (options.endDraft !== undefined) await this.endDraft(options.endDraft);
    });
    this.state.check();
  }

  get #mustReportClose(): boolean {
    if (this.draft.kind !== "overwrite" || this.targets.session.clusterVersion < 18) return false;
    return (
      this.file.dirty ||
      this.lease.held !== undefined ||
      this.#closedVersion !== this.file.status.version
    );
  }

  /** Commits the pending writes and keeps the lease. Never rejects. */
  commitPending(): Promise<void> {
    return this.state.transfer(() => this.commit({ release: false, sync: false }));
  }

  /** Must run as a task of the writer's queue. */
  async commit(options: FlushOptions): Promise<void> {
    if (this.lease.held === undefined) return;
    const { session } = this.lease.held;
    const nothing = this.file.pending.count === 0;
    if (nothing && !options.release) {
      if (options.sync) await this.upload.sync();
      const { version } = this.file.status;
      this.durability.noteSynced(version, version, { sync: options.sync, nothing });
      return;
    }
    const content = this.file.beginCommit();
    const { to, size, mtime, seenAt } = content;
    this.state.enter(options.release ? "releasing" : "committing");
    try {
      const { release } = options;
      const sync = options.sync || this.durability.staysDurable(options);
      const spills = sync && this.durability.mustSpill;
      const endsDraft = options.endDraft === "complete" && this.draft.kind !== undefined;
      const wantsSpare = release && options.mayReopen === true && this.lease.isRepeated;
      const mayBeWhole = options.sync && this.durability.mayBeWhole(content.extents);
      const closes = options.closes === true && !endsDraft;
      const common = {
        size,
        mtime,
        release,
        ...(endsDraft && { endsDraft }),
        ...(closes && { closes }),
      };
      const { status, writeId, token, ...at } = nothing
        ? await this.#sendCommit({ ...common, extents: [], holders: [] })
        : await this.upload.publish(
            content.extents.pieces,
            { to, sync, spills, isLast: release, mayBeWhole },
            (extents, holders, sealOnly) =>
              this.#sendCommit({
                ...common,
                seenAt,
                extents,
                holders,
                wanted: this.file.writeReplicas,
                ...(sealOnly && { sealOnly }),
                ...((release ? wantsSpare : this.upload.isWhole) && { leasesAgain: true }),
              }),
          );
      if (!release && writeId !== undefined) this.lease.continueAs({ session, writeId, token });
      this.file.endCommit(content);
      this.upload.published(to);
      if (this.upload.unpublishedBytes === 0) this.targets.budget.release(this.file);
      const fresh = status ?? (await this.targets.fetchStatus(this.inode));
      const { version } = this.file.status;
      this.file.status = fresh;
      this.draft.update(fresh);
      if (this.file.pending.count === 0) this.file.size = fresh.size;
      this.targets.onCommitted(fresh, at, version);
      this.durability.noteSynced(fresh.version, version, { sync, nothing });
      if (release) {
        const next = writeId && { session, writeId, token, status: fresh };
        this.targets.spares?.ended(this.inode, next);
        this.lease.ended();
        this.upload.end();
      } else if (writeId === undefined) this.upload.sealIfLong(fresh.size);
      else this.upload.end();
    } finally {
      this.state.enter(this.lease.held === undefined ? "unleased" : "leased");
    }
  }

  /** Updates the cached committed status after this client changed the file's attributes. */
  refresh(status: FileStatus): void {
    if (status.version < this.file.status.version) return;
    this.durability.checkBase(status);
    this.file.status = status;
  }

  async endDraft(outcome: DraftOutcome): Promise<void> {
    const ended = await this.draft.end(outcome, this.file.status.version);
    if (ended?.status === undefined) return;
    const { status, ...at } = ended;
    this.refresh(status);
    this.targets.onCommitted(status, at, status.version);
  }

  async #sendCommit(
    changes: Omit<Commit, "kind" | "inode" | "writeId" | "baseVersion">,
  ): Promise<Executed<Commit>> {
    const { session, writeId } = this.lease.held!;
    const command: Commit = {
      kind: "commit",
      inode: this.inode,
      writeId,
      baseVersion: this.file.status.version,
      ...changes,
    };
    const operation = `Cannot commit inode ${this.inode}`;
    let mayBePartial = false;
    const send = async () => {
      try {
        return await this.targets.session.execute(command, operation, { session });
      } catch (error) {
        // The masters apply a large commit in parts and return `Busy` after each. If a later
        // attempt fails, some of the data may therefore already be committed.
        mayBePartial ||= hasCode(error, "Busy") && changes.extents.length > 0;
        throw error;
      }
    };
    try {
      return await retryWhileBusy(this.targets, send);
    } catch (error) {
      throw mayBePartial && error instanceof WeirError ? withOutcomeUnknown(error) : error;
    }
  }
}
