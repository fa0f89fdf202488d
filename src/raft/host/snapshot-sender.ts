/**
 * Snapshots to followers that are behind the log, each on a connection of its own, so that heartbeats never wait behind
 * one.
 *
 * Invariants
 * 1. One at a time goes to a follower; several followers may be served at once.
 * 2. A transfer that breaks goes on with the same snapshot, for as long as attempts get further; the log is kept behind
 *    it, and then until the follower has caught up, for as long as it gets on with that.
 * 3. In memory is what the socket has not taken of at most two chunks, one that is read ahead, and `highWaterBytes` of
 *    FramedSocket.
 * 4. Commands go first: while the log grows, snapshots leave at a bounded rate, unless the overflow of the log
 *    would not hold what comes behind one until it has arrived.
 * 6. A follower whose next entries are in the overflow of the log (log-overflow.ts) gets those, one append at a time, and no snapshot.
 * 7. A snapshot goes as files where it can. Who could not install those gets rows, which this node checks as it reads them.
 */
import { randomUUID } from "node:crypto";
import { crc32 } from "../../lib/codec/crc32.ts";
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import type { HeldSnapshot } from "./node-options.ts";
import type { Transport } from "./transport.ts";
import type { Index, NodeId, Term } from "../types.ts";
import type { FramedSocket } from "./framed-socket.ts";
import type { LogOverflow } from "./log-overflow.ts";
import {
  end,
  installSilenceMs,
  installTimeoutMs,
  keepMs,
  snapshotHeader,
  snapshotResume,
  stallTimeoutMs,
  wantsRows,
} from "./snapshot-protocol.ts";

/** Of all snapshots that are on their way, while commands come in. Of rows that takes a tenth of a core; of files, a twentieth of a slow disk or link. */
export const besideCommandsBytesPerSecond = 6 * 1024 * 1024;
/** A chunk that leaves late, because the commands took the turn, is made good by those behind it: so far back. */
const madeGoodMs = 50;
/** How often it is looked whether a follower has an append of the overflow, and how soon it gets it again: one that has much to apply drops it. */
const lookMs = 5;
const againMs = 500;

export interface SnapshotSenderOptions {
  readonly take: () => Promise<HeldSnapshot>;
  readonly transport: Transport;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Of this node, now. */
  readonly term: () => number;
  /** How much of the log a follower is known to hold; undefined when this node does not lead it. */
  readonly matchOf: (follower: NodeId) => Index | undefined;
  /** Of this node's log. */
  readonly baseIndex: () => Index;
  readonly lastIndex: () => Index;
  readonly overflow: Pick<LogOverflow, "follows" | "isFilling" | "appendsBehind">;
  readonly self: NodeId;
  /** A transfer is over, well or not. */
  readonly onOver: (to: NodeId) => void;
}

interface Held {
  readonly id: string;
  readonly snapshot: HeldSnapshot;
  /** Of the snapshot, where it goes as those. */
  readonly files: HeldSnapshot["files"];
  /** The furthest chunk that an attempt came to, and when that was. */
  furthest: number;
  advancedMs: number;
  /** Where the log ended when the last chunk left. */
  lastIndex: number;
  /** When the next chunk may leave beside commands. */
  dueMs: number;
  cancelExpiry: () => void;
}

/** A follower that has installed a snapshot, and goes on behind it. */
interface CatchingUp {
  /** What it holds of the log. */
  match: number;
  advancedMs: number;
}

export class SnapshotSender {
  readonly #options: SnapshotSenderOptions;
  readonly #running = new Map<NodeId, Promise<void>>();
  readonly #held = new Map<NodeId, Held>();
  readonly #catchingUp = new Map<NodeId, CatchingUp>();
  readonly #sockets = new Set<FramedSocket>();
  /** To whom none can be sent, as was said. */
  readonly #unread = new Set<NodeId>();
  /** Who could not install files, and has installed nothing since. */
  readonly #wantRows = new Set<NodeId>();
  readonly #stopping = new AbortController();

  constructor(options: SnapshotSenderOptions) {
    this.#options = options;
  }

  get #isStopped(): boolean {
    return this.#stopping.signal.aborted;
  }

  /**
   * The log should not begin behind this: who gets a snapshot, or just got one, goes on from there, until it holds the log
   * up to `caughtUp`. Infinite when there is nobody.
   */
  floor(caughtUp: number): number {
    const { baseIndex, overflow } = this.#options;
    const needed = Array.from(this.#held.values(), ({ snapshot }) => snapshot.meta.index);
    const nowMs = this.#options.clock.monotonicMs();
    for (const [to, progress] of this.#catchingUp) {
      const match = this.#options.matchOf(to);
      if (match !== undefined && match > progress.match) {
        progress.match = match;
        progress.advancedMs = nowMs;
      }
      const isStuck = nowMs - progress.advancedMs >= keepMs;
      if (match === undefined || match >= caughtUp || isStuck) this.#catchingUp.delete(to);
      else needed.push(progress.match);
    }
    // A follower whose entries are gone needs another snapshot: its floor would keep the overflow from serving the others.
    return Math.min(...needed.filter((index) => index >= baseIndex() || overflow.follows(index)));
  }

  /** Sends the state machine's snapshot, or the overflow of the log; without effect while one is on its way to that follower. */
  send(to: NodeId): void {
    if (this.#running.has(to) || this.#isStopped) return;
    const { logger, onOver, overflow, matchOf } = this.#options;
    const match = matchOf(to);
    const isNear = match !== undefined && overflow.follows(match);
    const running = (isNear ? this.#sendOverflow(to, match) : this.#sendTo(to))
      .catch((error: unknown) => {
        // It is tried again and again: what a person has to change is said once.
        const isUnread = hasCode(error, "NotSupported");
        if (isUnread && this.#unread.has(to)) return;
        if (isUnread) this.#unread.add(to);
        logger.warn({ to, error: String(error) }, "a snapshot could not be sent whole");
      })
      .finally(() => {
        this.#running.delete(to);
        if (!this.#isStopped) onOver(to);
      });
    this.#running.set(to, running);
  }

  /** Ends all transfers; resolves when no snapshot is held any more. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    for (const socket of this.#sockets) socket.close();
    await Promise.all(this.#running.values());
    await Promise.all([...this.#held.keys()].map((to) => this.#drop(to)));
  }

  async #sendOverflow(to: NodeId, from: number): Promise<void> {
    const { overflow, transport, clock, logger, self, term, matchOf } = this.#options;
    logger.info({ to, index: from }, "sending the log behind a snapshot");
    // A further attempt is no progress.
    const known = this.#catchingUp.get(to);
    this.#catchingUp.set(to, known ?? { match: from, advancedMs: clock.monotonicMs() });
    let tookMs = 0;
    for await (const append of overflow.appendsBehind(from)) {
      const beganMs = clock.monotonicMs();
      for (let dueMs = 0; ; ) {
        const match = matchOf(to);
        const nowMs = clock.monotonicMs();
        if (match === undefined || this.#isStopped || nowMs >= beganMs + stallTimeoutMs) return;
        if (match >= append.commit) break;
        if (nowMs >= dueMs) {
          transport.send([{ ...append, from: self, to, term: term() as Term }]);
          // On a slow link the next one would wait behind the copies of this one.
          dueMs = nowMs + Math.max(againMs, 2 * tookMs, nowMs - beganMs);
        }
        await sleepOn(clock, lookMs, this.#stopping.signal);
      }
      tookMs = clock.monotonicMs() - beganMs;
    }
  }

  async #sendTo(to: NodeId): Promise<void> {
    const { transport } = this.#options;
    const peer = transport.peerOf(to);
    if (peer === undefined) return;
    const { socket } = await transport.connect(peer, "snapshot");
    this.#sockets.add(socket);
    try {
      const held = await this.#hold(to, !this.#wantRows.has(to));
      try {
        await this.#stream(to, held, socket);
        this.#wantRows.delete(to);
        const advancedMs = this.#options.clock.monotonicMs();
        this.#catchingUp.set(to, { match: held.snapshot.meta.index, advancedMs });
        await this.#drop(to);
      } finally {
        this.#expire(to, held);
      }
    } finally {
      this.#sockets.delete(socket);
      socket.close();
    }
  }

  async #stream(to: NodeId, held: Held, socket: FramedSocket): Promise<void> {
    const { id, snapshot, files } = held;
    const isFiles = files !== undefined;
    const { index, term: indexTerm, hash } = snapshot.meta;
    const header = { term: this.#options.term(), index, indexTerm, id, hash, isFiles };
    await socket.writeSlowly(encode(snapshotHeader, header), stallTimeoutMs);
    const reply = await socket.next(stallTimeoutMs);
    const { chunks: skip, crc } = decode(snapshotResume, reply, "snapshotResume");
    this.#options.logger.info({ to, index, fromChunk: skip, isFiles }, "sending a snapshot");
    let place = 0;
    let bytes = 0;
    let ownCrc = 0;
    for await (const chunk of files?.() ?? snapshot.chunks()) {
      if (chunk.length === 0) continue;
      bytes += chunk.length;
      if (place++ >= skip) {
        // Not for what the follower has: it would hear nothing for longer than it waits.
        await this.#giveWay(held, chunk.length);
        await socket.writeSlowly(chunk, stallTimeoutMs);
        this.#advanced(held, place);
        continue;
      }
      ownCrc = crc32(chunk, ownCrc);
      if (place === skip) await this.#checkPrefix(to, ownCrc === crc);
    }
    if (place < skip) await this.#checkPrefix(to, false);
    socket.write([end]);
    this.#advanced(held, place + 1);
    if (!wantsRows.equals(await this.#lastWord(to, socket, bytes))) return;
    this.#wantRows.add(to);
    await this.#drop(to);
    const reason = "it cannot install them, and gets rows in their place";
    throw new WeirError("Corrupt", `Cannot send the files of a snapshot to ${to}: ${reason}`);
  }

  /** What a follower says when it is through with a snapshot of so many bytes. */
  async #lastWord(to: NodeId, socket: FramedSocket, bytes: number): Promise<Uint8Array> {
    const { clock } = this.#options;
    const untilMs = clock.monotonicMs() + installTimeoutMs(bytes);
    for (;;) {
      const word = await socket.next(installSilenceMs);
      // Empty frames say that it is there.
      if (word.length > 0) return word;
      if (clock.monotonicMs() >= untilMs) {
        throw new WeirError("Unavailable", `Cannot wait for ${to}: it installs for too long`);
      }
    }
  }

  /** Waits for as long as so many bytes take, if commands came in since the chunk before. */
  async #giveWay(held: Held, bytes: number): Promise<void> {
    const { clock } = this.#options;
    const lastIndex = this.#options.lastIndex();
    const isBusy = lastIndex > held.lastIndex;
    held.lastIndex = lastIndex;
    const nowMs = clock.monotonicMs();
    if (!isBusy || this.#isUrgent(held.snapshot.meta.index)) {
      held.dueMs = nowMs;
      return;
    }
    const seconds = (bytes * this.#running.size) / besideCommandsBytesPerSecond;
    held.dueMs = Math.max(held.dueMs, nowMs - madeGoodMs) + seconds * 1000;
    if (held.dueMs > nowMs) await sleepOn(clock, held.dueMs - nowMs, this.#stopping.signal);
  }

  /** Whether the log behind an index has left memory, and is not safe on disk for long either. */
  #isUrgent(index: number): boolean {
    const { baseIndex, overflow } = this.#options;
    return index < baseIndex() && (overflow.isFilling || !overflow.follows(index));
  }

  #advanced(held: Held, place: number): void {
    if (place <= held.furthest) return;
    held.furthest = place;
    held.advancedMs = this.#options.clock.monotonicMs();
  }

  /** What the follower has must be what would be sent: else it gets another snapshot, from its beginning. */
  async #checkPrefix(to: NodeId, isSame: boolean): Promise<void> {
    if (isSame) return;
    await this.#drop(to);
    throw new WeirError("Corrupt", `Cannot go on with a snapshot to ${to}: it has other chunks`);
  }

  async #hold(to: NodeId, takesFiles: boolean): Promise<Held> {
    const kept = this.#held.get(to);
    if (kept !== undefined) {
      kept.cancelExpiry();
      return kept;
    }
    const snapshot = await this.#options.take();
    const nowMs = this.#options.clock.monotonicMs();
    const held: Held = {
      id: randomUUID(),
      snapshot,
      files: takesFiles ? snapshot.files : undefined,
      furthest: 0,
      advancedMs: nowMs,
      dueMs: nowMs,
      lastIndex: this.#options.lastIndex(),
      cancelExpiry: () => undefined,
    };
    this.#held.set(to, held);
    return held;
  }

  #expire(to: NodeId, held: Held): void {
    if (this.#held.get(to) !== held || this.#isStopped) return;
    const { clock } = this.#options;
    // An attempt that got no further than those before it does not prolong this.
    const restMs = held.advancedMs + keepMs - clock.monotonicMs();
    held.cancelExpiry = clock.after(Math.max(0, restMs), () => void this.#drop(to));
  }

  async #drop(to: NodeId): Promise<void> {
    const held = this.#held.get(to);
    if (held === undefined) return;
    this.#held.delete(to);
    held.cancelExpiry();
    await held.snapshot.close();
  }
}
