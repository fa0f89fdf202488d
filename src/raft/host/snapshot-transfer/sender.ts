/**
 * Sends snapshots to lagging followers on separate connections, so heartbeats are not delayed.
 * Compacted log entries that those followers still need are kept on disk, in the "overflow"
 * (log-overflow.ts).
 *
 * Invariants
 * 1. Each follower has at most one transfer. Different followers are served concurrently.
 * 2. As long as a follower makes progress, an interrupted transfer resumes with the same snapshot,
 *    and the log after that snapshot is retained until the follower has caught up.
 * 3. Memory is limited to two unsent chunks, one prefetched chunk and the socket's high-water mark.
 * 4. Transfers are rate-limited while the log grows, unless the overflow is at risk of filling.
 * 5. A follower whose next entries are in the overflow gets those instead of a snapshot.
 * 6. Snapshots are sent as raw database files if possible, and otherwise as verified key-value
 *    rows.
 * 7. Transfers that keep starting over, as to a follower whose disk is too small, back off.
 */
import { randomUUID } from "node:crypto";
import { crc32 } from "../../../lib/codec/crc32.ts";
import { type Clock, sleepOn } from "../../../lib/clock.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { Logger } from "../../../lib/logger.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { backoffMs } from "../../../lib/retry/retry.ts";
import { decode, encode } from "../../../lib/codec/schema.ts";
import type { HeldSnapshot } from "../node-options.ts";
import type { Transport } from "../network/transport.ts";
import type { Index, NodeId, Term } from "../../types.ts";
import type { FramedSocket } from "../network/framed-socket.ts";
import type { LogOverflow } from "../log-overflow.ts";
import {
  end,
  installSilenceMs,
  installTimeoutMs,
  keepMs,
  snapshotHeader,
  snapshotResume,
  stallTimeoutMs,
  wantsRows,
} from "./protocol.ts";

/** Combined rate limit for all snapshot transfers while commands are arriving. */
export const throttledBytesPerSecond = 6 * 1024 * 1024;
/** A transfer that falls behind its rate limit may burst to make up at most this much time. */
const burstMs = 50;
/**
 * When sending log entries that were spilled to disk: how often to check for an acknowledgement,
 * and the minimum wait before resending entries that a busy follower may have dropped.
 */
const pollMs = 5;
const resendMs = 500;
/** This many transfers in a row may start from the first chunk without a backoff. */
const promptStarts = 3;

export interface SnapshotSenderOptions {
  readonly take: () => Promise<HeldSnapshot>;
  readonly transport: Transport;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Returns this node's current term. */
  readonly term: () => number;
  /** Returns a follower's match index, or undefined if this node is not its leader. */
  readonly matchOf: (follower: NodeId) => Index | undefined;
  /** The bounds of this node's log. */
  readonly baseIndex: () => Index;
  readonly lastIndex: () => Index;
  readonly overflow: Pick<LogOverflow, "follows" | "isFilling" | "appendsAfter">;
  readonly self: NodeId;
  /** Called when a transfer ends, successfully or not. */
  readonly onOver: (to: NodeId) => void;
}

interface Held {
  readonly id: string;
  readonly snapshot: HeldSnapshot;
  /** Set if the snapshot is sent as files. */
  readonly files: HeldSnapshot["files"];
  /** The furthest chunk that any attempt has sent. `advancedMs` is when it was sent. */
  furthest: number;
  advancedMs: number;
  /** The last log index when the previous chunk was sent. */
  lastIndex: number;
  /** The earliest time that the rate limit allows the next chunk. */
  dueMs: number;
  cancelExpiry: () => void;
}

/** A follower that has installed a snapshot and is receiving the entries after it. */
interface CatchingUp {
  /** The follower's match index. */
  match: number;
  advancedMs: number;
}

export class SnapshotSender {
  readonly #options: SnapshotSenderOptions;
  readonly #running = new Map<NodeId, Promise<void>>();
  readonly #held = new Map<NodeId, Held>();
  readonly #catchingUp = new Map<NodeId, CatchingUp>();
  readonly #sockets = new Set<FramedSocket>();
  /** Followers for which a `NotSupported` error has already been logged. */
  readonly #unsupported = new Set<NodeId>();
  /**
   * Followers that failed to install raw database files, and must be sent key-value rows instead.
   */
  readonly #wantRows = new Set<NodeId>();
  /** For each follower, the consecutive transfers that began with the first chunk, and when the last ended. */
  readonly #starts = new Map<NodeId, { count: number; endedMs: number }>();
  readonly #stopping = new AbortController();

  constructor(options: SnapshotSenderOptions) {
    this.#options = options;
  }

  get #isStopped(): boolean {
    return this.#stopping.signal.aborted;
  }

  /**
   * Returns how far the log may be compacted without dropping entries that snapshot recipients
   * need. Ignores followers that have reached index `caughtUp`. Infinity means no limit.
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
    // Ignore followers whose next entry is already discarded. They need a new snapshot anyway.
    return Math.min(...needed.filter((index) => index >= baseIndex() || overflow.follows(index)));
  }

  /**
   * Starts catching up a follower, unless a transfer to it is running. Sends the log entries
   * spilled to disk if they suffice, and a snapshot otherwise.
   */
  send(to: NodeId): void {
    if (this.#running.has(to) || this.#isStopped) return;
    const { logger, onOver, overflow, matchOf } = this.#options;
    const match = matchOf(to);
    const isNear = match !== undefined && overflow.follows(match);
    const running = (isNear ? this.#sendOverflow(to, match) : this.#sendTo(to))
      .catch((error: unknown) => {
        // Transfers are retried indefinitely, so log a permanent error only once.
        const isUnsupported = hasCode(error, "NotSupported");
        if (isUnsupported && this.#unsupported.has(to)) return;
        if (isUnsupported) this.#unsupported.add(to);
        logger.warn({ to, error: String(error) }, "failed to send a snapshot");
      })
      .finally(() => {
        this.#running.delete(to);
        if (!this.#isStopped) onOver(to);
      });
    this.#running.set(to, running);
  }

  /** Aborts all transfers and releases their snapshots. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    for (const socket of this.#sockets) socket.close();
    await Promise.all(this.#running.values());
    await Promise.all([...this.#held.keys()].map((to) => this.#drop(to)));
  }

  async #sendOverflow(to: NodeId, from: number): Promise<void> {
    const { overflow, transport, clock, logger, self, term, matchOf } = this.#options;
    logger.info({ to, index: from }, "sending entries from the log overflow");
    // Do not reset the follower's last-progress time on a retry, or it would never count as stuck.
    const known = this.#catchingUp.get(to);
    this.#catchingUp.set(to, known ?? { match: from, advancedMs: clock.monotonicMs() });
    let tookMs = 0;
    for await (const append of overflow.appendsAfter(from)) {
      const beganMs = clock.monotonicMs();
      for (let dueMs = 0; ;) {
        const match = matchOf(to);
        const nowMs = clock.monotonicMs();
        if (match === undefined || this.#isStopped || nowMs >= beganMs + stallTimeoutMs) return;
        if (match >= append.commit) break;
        if (nowMs >= dueMs) {
          transport.send([{ ...append, from: self, to, term: term() as Term }]);
          // Wait longer before each resend. On a slow link, duplicates would delay the following
          // entries.
          dueMs = nowMs + Math.max(resendMs, 2 * tookMs, nowMs - beganMs);
        }
        await sleepOn(clock, pollMs, this.#stopping.signal);
      }
      tookMs = clock.monotonicMs() - beganMs;
    }
  }

  async #sendTo(to: NodeId): Promise<void> {
    const { transport } = this.#options;
    const peer = transport.peerOf(to);
    if (peer === undefined || this.#backsOff(to)) return;
    const { socket } = await transport.connect(peer, "snapshot");
    this.#sockets.add(socket);
    try {
      const held = await this.#hold(to, !this.#wantRows.has(to));
      try {
        await this.#stream(to, held, socket);
        this.#wantRows.delete(to);
        this.#starts.delete(to);
        const advancedMs = this.#options.clock.monotonicMs();
        this.#catchingUp.set(to, { match: held.snapshot.meta.index, advancedMs });
        await this.#drop(to);
      } finally {
        const starts = this.#starts.get(to);
        if (starts !== undefined) starts.endedMs = this.#options.clock.monotonicMs();
        this.#expire(to, held);
      }
    } finally {
      this.#sockets.delete(socket);
      socket.close();
    }
  }

  #backsOff(to: NodeId): boolean {
    const starts = this.#starts.get(to);
    if (starts === undefined || starts.count < promptStarts) return false;
    const pauseMs = backoffMs(policies.background, starts.count - promptStarts);
    return this.#options.clock.monotonicMs() < starts.endedMs + pauseMs;
  }

  async #stream(to: NodeId, held: Held, socket: FramedSocket): Promise<void> {
    const { id, snapshot, files } = held;
    const isFiles = files !== undefined;
    const { index, term: indexTerm, hash } = snapshot.meta;
    const header = { term: this.#options.term(), index, indexTerm, id, hash, isFiles };
    await socket.writeWithBackpressure(encode(snapshotHeader, header), stallTimeoutMs);
    const reply = await socket.next(stallTimeoutMs);
    const { chunks: skip, crc } = decode(snapshotResume, reply, "snapshotResume");
    this.#options.logger.info({ to, index, fromChunk: skip, isFiles }, "sending a snapshot");
    const count = skip > 0 ? 0 : (this.#starts.get(to)?.count ?? 0) + 1;
    this.#starts.set(to, { count, endedMs: 0 });
    let position = 0;
    let bytes = 0;
    let ownCrc = 0;
    for await (const chunk of files?.() ?? snapshot.chunks()) {
      if (chunk.length === 0) continue;
      bytes += chunk.length;
      if (position++ >= skip) {
        // Rate-limit only the chunks that are sent. If a resumed transfer also throttled the chunks
        // that it skips, the follower would time out waiting for data.
        await this.#throttle(held, chunk.length);
        await socket.writeWithBackpressure(chunk, stallTimeoutMs);
        this.#advanced(held, position);
        continue;
      }
      ownCrc = crc32(chunk, ownCrc);
      if (position === skip) await this.#checkPrefix(to, ownCrc === crc);
    }
    if (position < skip) await this.#checkPrefix(to, false);
    socket.write([end]);
    this.#advanced(held, position + 1);
    if (!wantsRows.equals(await this.#finalResponse(to, socket, bytes))) return;
    this.#wantRows.add(to);
    await this.#drop(to);
    const reason = "it cannot use the database files, so their contents will be sent key by key";
    throw new WeirError("Corrupt", `Cannot install a snapshot on ${to}: ${reason}`);
  }

  /** Waits for the follower's final response to a snapshot of the given size. */
  async #finalResponse(to: NodeId, socket: FramedSocket, bytes: number): Promise<Uint8Array> {
    const { clock } = this.#options;
    const untilMs = clock.monotonicMs() + installTimeoutMs(bytes);
    for (;;) {
      const response = await socket.next(installSilenceMs);
      // Empty frames are keep-alives.
      if (response.length > 0) return response;
      if (clock.monotonicMs() >= untilMs) {
        throw new WeirError("Unavailable", `Timed out waiting for ${to} to install the snapshot`);
      }
    }
  }

  /**
   * Waits as needed to keep within the snapshot rate limit. The limit applies only while the
   * cluster is busy, that is, if the log has grown since the previous chunk.
   */
  async #throttle(held: Held, bytes: number): Promise<void> {
    const { clock } = this.#options;
    const lastIndex = this.#options.lastIndex();
    const isBusy = lastIndex > held.lastIndex;
    held.lastIndex = lastIndex;
    const nowMs = clock.monotonicMs();
    if (!isBusy || this.#isUrgent(held.snapshot.meta.index)) {
      held.dueMs = nowMs;
      return;
    }
    const seconds = (bytes * this.#running.size) / throttledBytesPerSecond;
    held.dueMs = Math.max(held.dueMs, nowMs - burstMs) + seconds * 1000;
    if (held.dueMs > nowMs) await sleepOn(clock, held.dueMs - nowMs, this.#stopping.signal);
  }

  /**
   * Returns whether a snapshot at `index` must be sent at full speed. The follower will need the
   * log entries after it, so hurry if those have been compacted and their spill file on disk is
   * missing or nearly full.
   */
  #isUrgent(index: number): boolean {
    const { baseIndex, overflow } = this.#options;
    return index < baseIndex() && (overflow.isFilling || !overflow.follows(index));
  }

  #advanced(held: Held, position: number): void {
    if (position <= held.furthest) return;
    held.furthest = position;
    held.advancedMs = this.#options.clock.monotonicMs();
  }

  /**
   * Fails a resumed transfer if the chunks that the follower already has do not match this
   * snapshot. The next attempt then starts over with a new snapshot.
   */
  async #checkPrefix(to: NodeId, isSame: boolean): Promise<void> {
    if (isSame) return;
    await this.#drop(to);
    throw new WeirError(
      "Corrupt",
      `Cannot resume a snapshot to ${to}: the chunks it already received differ`,
    );
  }

  async #hold(to: NodeId, takesFiles: boolean): Promise<Held> {
    const existing = this.#held.get(to);
    if (existing !== undefined) {
      existing.cancelExpiry();
      return existing;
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
    // Release the snapshot `keepMs` after the transfer last made progress.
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
