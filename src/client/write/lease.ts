/**
 * The write lease of one file, and the write id that comes with it: the name of all that is written under it.
 *
 * Invariants
 * 1. A write id that a commit in doubt may have used is never written under again.
 * 2. Who does not write for a while, or would not hear that others wait, lets the lease go.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, SessionId, WriteId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { type CommandResult, unwrap } from "../../rpc/protocol/command-result.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { AnswerTime } from "../metadata/cache.ts";
import { untilFree } from "../retry-while-busy.ts";
import type { WriteTargets } from "./targets.ts";

/** A writer that rests for so long publishes what it has and lets others write. */
const idleMs = 5000;
/** How often that is looked at, and whether somebody who waits would be heard. */
const watchMs = 1000;

export interface Lease {
  readonly session: SessionId;
  readonly writeId: WriteId;
}

/** A new version by a command of this client. */
export type Changed = AnswerTime & { readonly status?: FileStatus | undefined };

type Done = Extract<CommandResult, { ok: true }>;

export class WriteLease {
  readonly #inode: InodeId;
  readonly #targets: WriteTargets;
  readonly #onTaken: (status: FileStatus) => void;
  readonly #onIdle: () => void;
  readonly #onWatch: () => void;
  readonly #requiredSession: () => SessionId | undefined;
  #held: Lease | undefined;
  #lastUseMs = 0;
  #stopWatching: (() => void) | undefined;

  /**
   * `held`: as it came with the file. `onTaken` gets the file as it is from now on: others may have written while we had no
   * lease. `onIdle`: the lease is to be let go, by a commit. `onWatch`: it is not, as was seen once more.
   */
  constructor(
    inode: InodeId,
    targets: WriteTargets,
    options: {
      readonly held: Lease | undefined;
      readonly onTaken: (status: FileStatus) => void;
      /** The only session under which the lease may be taken; undefined: any. */
      readonly requiredSession: () => SessionId | undefined;
      readonly onIdle: () => void;
      readonly onWatch: () => void;
    },
  ) {
    this.#inode = inode;
    this.#targets = targets;
    this.#onTaken = options.onTaken;
    this.#onIdle = options.onIdle;
    this.#onWatch = options.onWatch;
    this.#requiredSession = options.requiredSession;
    this.#held = options.held;
    if (options.held !== undefined) this.#watch();
  }

  get held(): Lease | undefined {
    return this.#held;
  }

  /** Takes it, as soon as others let it go. `append`: see the `lease` command. */
  async take({ append = false } = {}): Promise<void> {
    const { session, spent } = this.#targets;
    await untilFree(this.#targets, async () => {
      const id = this.#requiredSession() ?? (await session.ensure());
      const operation = `Cannot write inode ${String(this.#inode)}`;
      const options = { session: id };
      let taken: Done = await session.execute(
        { kind: "lease", inode: this.#inode, append },
        operation,
        options,
      );
      if (taken.writeId !== undefined && spent.has(taken.writeId)) {
        taken = await this.#exchange({ session: id, writeId: taken.writeId }, operation);
      }
      const { writeId, status } = taken;
      if (writeId === undefined) {
        throw new WeirError("ProtocolError", "Cannot write: the lease has no id");
      }
      const fresh = status ?? (await this.#targets.getStatus(this.#inode));
      // In one turn: whoever sees that it is held writes where the file ends.
      this.#held = { session: id, writeId };
      this.#onTaken(fresh);
    });
    this.#watch();
  }

  /** Takes it and executes `command` in the same entry, or neither. Answers both results. */
  async takeWith(
    command: ClientCommand,
    operation: string,
  ): Promise<{ readonly leased: Done; readonly changed: Changed }> {
    const { session, spent, clock } = this.#targets;
    const id = this.#requiredSession() ?? (await session.ensure());
    const { results, index, askedMs } = await session.mutate(
      [{ kind: "lease", inode: this.#inode }, command],
      { atomic: true, session: id },
    );
    const leased = unwrap(results[0]!, operation);
    const { status } = unwrap(results[1]!, operation);
    const { writeId } = leased;
    if (writeId !== undefined && !spent.has(writeId)) {
      this.#held = { session: id, writeId };
      this.#lastUseMs = clock.monotonicMs();
      this.#watch();
    }
    return { leased, changed: { status, index, askedMs } };
  }

  /** Goes on with it under another write id. */
  async renew(): Promise<void> {
    const { session } = this.#held!;
    const operation = `Cannot go on writing inode ${String(this.#inode)}`;
    const { writeId } = await this.#exchange(this.#held!, operation);
    if (writeId === undefined) throw new WeirError("ProtocolError", `${operation}: no write id`);
    this.#held = { session, writeId };
  }

  /** Something was written. */
  used(): void {
    this.#lastUseMs = this.#targets.clock.monotonicMs();
  }

  /** A commit has ended it. */
  ended(): void {
    this.#held = undefined;
    this.unwatch();
  }

  /**
   * Lets others write. A commit in doubt is then applied before the release, or never: it needs the lease. Until the
   * release is known to be done the masters could answer the next `lease` with the same write id.
   */
  giveUp(): void {
    const held = this.#held;
    this.ended();
    const { session, spent } = this.#targets;
    if (held === undefined || held.session !== session.current) return;
    const { writeId, session: id } = held;
    spent.add(writeId);
    session.mutate([{ kind: "releaseLease", inode: this.#inode, writeId }], { session: id }).then(
      // Refused or not: it is not ours any more.
      () => spent.delete(writeId),
      () => undefined,
    );
  }

  /** Nobody is told any more that it is idle. */
  unwatch(): void {
    this.#stopWatching?.();
    this.#stopWatching = undefined;
  }

  async #exchange({ session, writeId }: Lease, operation: string): Promise<Done> {
    const { results } = await this.#targets.session.mutate(
      [
        { kind: "releaseLease", inode: this.#inode, writeId, continues: true },
        { kind: "lease", inode: this.#inode },
      ],
      { atomic: true, session },
    );
    unwrap(results[0]!, operation);
    return unwrap(results[1]!, operation);
  }

  #watch(): void {
    this.#stopWatching?.();
    const { clock } = this.#targets;
    this.#stopWatching = clock.after(watchMs, () => {
      const isBusy = clock.monotonicMs() - this.#lastUseMs < idleMs;
      if (!isBusy || !this.#targets.hearsRecalls()) {
        this.#onIdle();
        return;
      }
      this.#watch();
      this.#onWatch();
    });
  }
}
