/** The simulated network, which delays, drops and reorders messages between nodes. */
import { decodeMessage, encodeMessage } from "../../../src/raft/messages.ts";
import type { Message, NodeId } from "../../../src/raft/types.ts";
import type { World } from "../world.ts";

export class Network {
  readonly #world: World;
  readonly #deliver: (message: Message) => void;
  /** Cut links, keyed by "from to". */
  readonly #cut = new Set<string>();
  /** The time until which each clogged link holds its messages. */
  readonly #cloggedUntilMs = new Map<string, number>();
  /** The last arrival time on each link, used to preserve order. */
  readonly #lastArrivalMs = new Map<string, number>();
  /** When the last TimeoutNow message arrives, which can be long after the network has healed. */
  lastTransferMs = 0;

  constructor(world: World, deliver: (message: Message) => void) {
    this.#world = world;
    this.#deliver = deliver;
  }

  isCut(from: NodeId, to: NodeId): boolean {
    return this.#cut.has(`${from} ${to}`);
  }

  cut(from: NodeId, to: NodeId): void {
    this.#cut.add(`${from} ${to}`);
  }

  /** Restores all cut and clogged links immediately. */
  heal(): void {
    this.#cut.clear();
    this.#cloggedUntilMs.clear();
    this.#lastArrivalMs.clear();
  }

  clog(from: NodeId, to: NodeId, untilMs: number): void {
    this.#cloggedUntilMs.set(`${from} ${to}`, untilMs);
  }

  send(message: Message): void {
    const { faults, random } = this.#world;
    if (faults.lossPercent > 0 && random.below(100) < faults.lossPercent) {
      this.#world.count("lost");
      return;
    }
    const carried = faults.encodes
      ? decodeMessage(Buffer.from(encodeMessage(message)), message.from, message.to)
      : message;
    this.#carry(carried);
    if (faults.duplicatePercent > 0 && random.below(100) < faults.duplicatePercent) {
      this.#world.count("duplicated");
      this.#carry(carried);
    }
  }

  /** Draws a one-way latency. */
  delayMs(): number {
    const { faults, random } = this.#world;
    return random.below(50) === 0
      ? random.below(faults.longDelayMs + 1)
      : random.below(faults.delayMs + 1);
  }

  #carry(message: Message): void {
    const { timeline, faults } = this.#world;
    const link = `${message.from} ${message.to}`;
    let atMs = timeline.nowMs + this.delayMs();
    const clogged = this.#cloggedUntilMs.get(link);
    if (clogged !== undefined && clogged > timeline.nowMs) {
      this.#world.count("clogged");
      atMs += clogged - timeline.nowMs;
    }
    const last = this.#lastArrivalMs.get(link) ?? 0;
    if (!faults.reorders) {
      atMs = Math.max(atMs, last);
      this.#lastArrivalMs.set(link, atMs);
    } else if (atMs < last) this.#world.count("reordered");
    else this.#lastArrivalMs.set(link, atMs);
    if (message.kind === "timeoutNow") this.lastTransferMs = Math.max(this.lastTransferMs, atMs);
    timeline.after(atMs - timeline.nowMs, () => {
      if (this.#cut.size > 0 && this.#cut.has(link)) {
        this.#world.count("cut off");
        return;
      }
      this.#world.count("delivered");
      this.#deliver(message);
    });
  }
}
