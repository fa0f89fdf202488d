/**
 * Tracks drafts on the client. A draft is a file that was just created or truncated to zero and is
 * still being written, so its write-back is deferred (see master/state/content/drafts.ts).
 *
 * A draft is complete once the handle that started it, and all handles opened for writing since,
 * are closed. Older handles are ignored. Otherwise a daemon that keeps its log open would block
 * write-back after logrotate truncates the log.
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, SessionId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Changed } from "./lease.ts";
import type { WriteTargets } from "./targets.ts";

export type DraftKind = NonNullable<FileStatus["draft"]>;
export type DraftOutcome = Extract<ClientCommand, { kind: "endDraft" }>["outcome"];

/** An overwrite is a log if it is still open after this time, and has written no more than this. */
const logAfterMs = 30_000;
const maxLogBytes = 16 * 1024 ** 2;

export class Draft {
  /** One object for each open handle that must close before the file counts as fully written. */
  readonly holders = new Set<object>();
  readonly #inode: InodeId;
  readonly #session: WriteTargets["session"];
  readonly #cleanup: WriteTargets["cleanup"];
  #open: { readonly session: SessionId; readonly kind: DraftKind } | undefined;
  readonly #clock: WriteTargets["clock"];
  readonly #onLog: () => void;
  #writtenBytes = 0;
  #cancelTimer: (() => void) | undefined;

  /**
   * `onLog` must complete the draft. `job > run.log` empties the log of an earlier run, and may not
   * close it for days. A checkpoint is written faster, is larger, or has no bytes until it is ready.
   */
  constructor(inode: InodeId, { session, cleanup, clock }: WriteTargets, onLog: () => void) {
    this.#clock = clock;
    this.#onLog = onLog;
    this.#cleanup = cleanup;
    this.#inode = inode;
    this.#session = session;
  }

  /**
   * Whether this client is in the middle of writing a new file or overwriting an existing one.
   * Undefined if it is doing neither.
   */
  get kind(): DraftKind | undefined {
    return this.#open?.kind;
  }

  /**
   * The session that started the overwrite, which is the only one that may continue it. When that
   * session ends, the masters restore the old content, so a write under a later session would land
   * in the middle of the old file.
   */
  get requiredSession(): SessionId | undefined {
    return this.#open?.kind === "overwrite" ? this.#open.session : undefined;
  }

  begin(session: SessionId, kind: DraftKind, holder: object): void {
    this.#open = { session, kind };
    this.holders.add(holder);
    this.#writtenBytes = 0;
    this.#cancelTimer?.();
    this.#cancelTimer = this.#clock.after(logAfterMs, () => {
      const isSmall = this.#writtenBytes > 0 && this.#writtenBytes <= maxLogBytes;
      if (this.kind === "overwrite" && isSmall) this.#onLog();
    });
  }

  /** Counts the bytes of a write as soon as it is made, because it may wait for space. */
  countWrite(bytes: number): void {
    this.#writtenBytes += bytes;
  }

  /**
   * Adopts the draft state from a master's response. The master may report that the file is no
   * longer being written, or that the write now counts as an overwrite.
   */
  update({ draft: kind }: Pick<FileStatus, "draft">): void {
    if (this.#open === undefined) return;
    this.#open = kind && { session: this.#open.session, kind };
    if (kind !== undefined) return;
    this.holders.clear();
    this.#cancelTimer?.();
  }

  /** @throws WeirError `SessionExpired` if the session that began overwriting the file has ended */
  check(): void {
    const required = this.requiredSession;
    if (required === undefined || required === this.#session.current) return;
    const operation = `Cannot finish overwriting inode ${this.#inode}`;
    throw new WeirError(
      "SessionExpired",
      `${operation}: the session expired; write the file again`,
    );
  }

  /**
   * Tells the masters that this client has stopped creating or overwriting the file, and returns
   * the file's new status. Does nothing if no such write is in progress.
   * @throws WeirError `SessionExpired`; `Unavailable` or `DeadlineExceeded`, in which case the
   *   command is retried in the background while the session lives
   */
  async end(outcome: DraftOutcome, version: number): Promise<Changed | undefined> {
    if (this.#open === undefined) return undefined;
    const { session, kind } = this.#open;
    this.update({ draft: undefined });
    const command = { kind: "endDraft", inode: this.#inode, outcome, version } as const;
    const operation = `Cannot finish writing inode ${this.#inode}`;
    const send = () => this.#session.execute(command, operation, { session });
    // If the rollback is delayed, a new writer of this session could commit first, and the rollback
    // would then discard that data too. New writers therefore wait for it.
    const isRollback = kind === "overwrite" && outcome !== "complete";
    const endRollback = isRollback ? this.#cleanup.beginRollback(this.#inode) : undefined;
    let retried = Promise.resolve();
    try {
      return await send();
    } catch (error) {
      if (kind === "new" && hasCode(error, "SessionExpired")) return undefined;
      if (isTransient(error)) retried = retry(this.#session, session, send);
      throw error;
    } finally {
      void retried.then(endRollback);
    }
  }
}

/**
 * Ends the draft that a truncation with an unknown outcome may have begun. No handle would end it, so
 * the file would stay empty, and later writes unpersisted, for as long as the session lives. Never
 * rejects.
 */
export async function revertTruncation(inode: InodeId, targets: WriteTargets): Promise<void> {
  const session = targets.session.current;
  if (session === undefined) return;
  // The response was lost, so this ends whichever draft the session has on the file. If the program
  // opened the file with O_TRUNC again meanwhile, its new draft would be rolled back instead. New
  // writers therefore wait.
  const endRollback = targets.cleanup.beginRollback(inode);
  const end = (version: number) => {
    const command = { kind: "endDraft", inode, outcome: "interrupted", version } as const;
    return targets.session.execute(command, `Cannot restore inode ${inode}`, { session });
  };
  await retry(targets.session, session, async () => {
    // The truncation may still be queued at the masters. A read could overtake it and return the
    // old version, but a session's commands run in order. So a first command, whose version 0
    // matches no draft, fetches the version for the second.
    const { status, ...at } = await end((await end(0)).status.version);
    targets.onCommitted(status, at, status.version);
  });
  endRollback();
}

/**
 * Ends the draft that a create with an unknown outcome may have begun. A rename could otherwise
 * turn it into an overwrite that never ends. `find` returns the file, unless a handle is writing it.
 * Never rejects.
 */
export async function finishCreate(
  parent: InodeId,
  find: () => Promise<FileStatus | undefined>,
  targets: WriteTargets,
): Promise<void> {
  const session = targets.session.current;
  if (session === undefined) return;
  const end = (inode: InodeId, version: number) => {
    const command = { kind: "endDraft", inode, outcome: "complete", version } as const;
    return targets.session.execute(command, `Cannot finish creating inode ${inode}`, { session });
  };
  await retry(targets.session, session, async () => {
    // The create may still be queued at the masters, and a lookup could overtake it and find
    // nothing. A session's commands run in order, so send one without an effect first.
    await end(parent, 0);
    const found = await find();
    if (found?.draft === "new") await end(found.inode, found.version);
  });
}

/** Calls `send` after a pause, and again after each temporary error, while session `id` lives. */
async function retry(
  session: WriteTargets["session"],
  id: SessionId,
  send: () => Promise<unknown>,
): Promise<void> {
  const pauses = new Retry(policies.slow);
  do await pauses.pause();
  while (session.current === id && (await send().then(() => false, isTransient)));
}

function isTransient(error: unknown): boolean {
  // Treat an authentication failure as temporary, because the user's expired token may be replaced
  // before the session ends.
  if (hasCode(error, "Unauthenticated")) return true;
  return hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader", "Busy", "NoSpace");
}

/**
 * Returns whether a file must be truncated before its content is replaced. Even an empty file must
 * be if it is the output of a recorded job, which may yet fill it, or if another writer is in the
 * middle of overwriting it.
 */
export function needsEmptying({ size, lineageId, draft }: FileStatus): boolean {
  return size > 0 || lineageId !== undefined || draft === "overwrite";
}
