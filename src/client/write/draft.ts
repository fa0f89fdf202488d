/**
 * The client's side of a draft: a file that was created or emptied through a handle and is not
 * ready for write-back (see master/state/writeback/drafts.ts).
 *
 * The handle that started a draft holds it, and so does every handle opened for writing during it.
 * Older handles do not: a daemon's open log must not block write-back after logrotate empties it.
 */
import { sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Changed } from "./lease.ts";
import type { WriteTargets } from "./targets.ts";

export type DraftKind = NonNullable<FileStatus["draft"]>;
export type DraftOutcome = Extract<ClientCommand, { kind: "endDraft" }>["outcome"];

const retryMs = 1000;

export class Draft {
  /** One token for each handle that must close before the draft is complete. */
  readonly holders = new Set<object>();
  readonly #inode: InodeId;
  readonly #session: WriteTargets["session"];
  #open: { readonly session: SessionId; readonly kind: DraftKind } | undefined;

  constructor(inode: InodeId, session: WriteTargets["session"]) {
    this.#inode = inode;
    this.#session = session;
  }

  /** Undefined while this client has no draft of the file. */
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
  }

  /** Updates the draft from a command's result, which may end it or turn it into an overwrite. */
  update({ draft: kind }: Pick<FileStatus, "draft">): void {
    if (this.#open === undefined) return;
    this.#open = kind && { session: this.#open.session, kind };
    if (kind === undefined) this.holders.clear();
  }

  /** @throws WeirError `SessionExpired` if an overwrite has lost its session */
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
   * Ends the draft, if there is one, and returns the file's resulting status.
   * @throws WeirError `SessionExpired`; `Unavailable` or `DeadlineExceeded`, in which case the
   * command is retried in the background while the session lives
   */
  async end(outcome: DraftOutcome, version: number): Promise<Changed | undefined> {
    if (this.#open === undefined) return undefined;
    const { session, kind } = this.#open;
    this.update({ draft: undefined });
    const command = { kind: "endDraft", inode: this.#inode, outcome, version } as const;
    const operation = `Cannot finish writing inode ${this.#inode}`;
    const send = () => this.#session.execute(command, operation, { session });
    try {
      return await send();
    } catch (error) {
      if (kind === "new" && hasCode(error, "SessionExpired")) return undefined;
      if (isTransient(error)) void this.#retry(session, send);
      throw error;
    }
  }

  async #retry(session: SessionId, send: () => Promise<unknown>): Promise<void> {
    do await sleep(retryMs);
    while (this.#session.current === session && (await send().then(() => false, isTransient)));
  }
}

function isTransient(error: unknown): boolean {
  // Treat an authentication failure as temporary, because the user's expired token may be replaced
  // before the session ends.
  if (hasCode(error, "Unauthenticated")) return true;
  return hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader", "Busy", "NoSpace");
}

/**
 * Returns whether a file must be truncated before its content is replaced. Even an empty file must
 * be if it is a job's output, or if another (possibly dead) writer was overwriting it.
 */
export function needsEmptying({ size, lineageId, draft }: FileStatus): boolean {
  return size > 0 || lineageId !== undefined || draft === "overwrite";
}
