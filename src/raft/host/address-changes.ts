/**
 * Records member address changes in the log. Each member advertises its configured address when it
 * connects, and the leader commits it so that clients and new members can find it.
 *
 * Invariants
 * 1. An address changes only if the member advertises it, is reachable there, and is not reachable
 *    at the old address. Aliases and loopback addresses therefore change nothing.
 * 2. Checks run one at a time, with a pause after each.
 */
import type { Clock } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { type Move, type MemberAddress, validateMove } from "../membership/member-change.ts";
import type { Transport } from "./network/transport.ts";
import type { Member, NodeId } from "../types.ts";
import type { Driver } from "./driver.ts";
import type { MemberChanges } from "./member-changes.ts";
import type { Members } from "./members.ts";

const pauseMs = 1000;
/** Loopback and wildcard hosts, which other machines cannot use. */
const ownMachine = /^(localhost|127\..*|::1|0\.0\.0\.0|::)$/;

export interface AddressChangesOptions {
  readonly self: NodeId;
  readonly members: Members;
  readonly changes: MemberChanges;
  readonly driver: Driver;
  readonly transport: Pick<
    Transport,
    "advertisedAddresses" | "place" | "connect" | "logPeerProblem"
  >;
  readonly clock: Clock;
  readonly logger: Logger;
}

export class AddressChanges {
  readonly #options: AddressChangesOptions;
  readonly #failures: FailureLog;
  #isChecking = false;
  /** Reasons why the previous check rejected address changes. */
  #refused: ReadonlySet<string> = new Set();
  #nextCheckMs = 0;

  constructor(options: AddressChangesOptions) {
    this.#options = options;
    this.#failures = new FailureLog("the change of member addresses", options);
  }

  /**
   * Called after each iteration of the Raft loop. On the leader, starts a check for changed member
   * addresses if one is due.
   */
  observe(): void {
    const { clock, driver } = this.#options;
    if (this.#isChecking || driver.core.role !== "leader") return;
    if (clock.monotonicMs() < this.#nextCheckMs) return;
    this.#isChecking = true;
    void this.#check().finally(() => {
      this.#isChecking = false;
      this.#nextCheckMs = clock.monotonicMs() + pauseMs;
    });
  }

  async #check(): Promise<void> {
    const { members, transport, self } = this.#options;
    const claims = new Map(transport.advertisedAddresses);
    if (transport.place !== undefined) claims.set(self, transport.place);
    const moves: Move[] = [];
    for (const [nodeId, address] of claims) {
      const member = members.byId(nodeId);
      if (member === undefined || isSame(member, address)) continue;
      if (await this.#hasMoved(member, address)) moves.push({ nodeId, address });
    }
    const possible = this.#possible(moves);
    if (possible.length > 0) await this.#move(possible);
  }

  /**
   * Drops address changes that conflict with another member's address. Repeats until none is
   * dropped, because a rejected member keeps its old address, which can cause a new conflict.
   */
  #possible(moves: readonly Move[]): readonly Move[] {
    const { members, transport } = this.#options;
    const refused = new Set<string>();
    const before = this.#refused;
    this.#refused = refused;
    for (let all = moves; ;) {
      const possible = all.filter((move) => {
        const reason = validateMove(members.active, move, all);
        if (reason === undefined) return true;
        refused.add(reason);
        // Log a conflict only if it persists: the address's current owner may be moving too.
        const { nodeId } = move;
        if (before.has(reason)) transport.logPeerProblem(members.nameOf(nodeId) ?? nodeId, reason);
        return false;
      });
      if (possible.length === all.length) return possible;
      all = possible;
    }
  }

  async #move(moves: readonly Move[]): Promise<void> {
    const { members, changes, logger } = this.#options;
    const names = moves.map(({ nodeId }) => members.nameOf(nodeId) ?? nodeId);
    try {
      await changes.move(moves);
      this.#failures.succeeded();
      for (const [i, { address }] of moves.entries()) {
        logger.info({ member: names[i], ...address }, "a member has moved");
      }
    } catch (error) {
      this.#failures.failed(error, { members: names });
    }
  }

  async #hasMoved(member: Member, claimed: MemberAddress): Promise<boolean> {
    const { host, raftPort } = member;
    if (ownMachine.test(claimed.host) && !ownMachine.test(host)) return false;
    // Only the RPC port has changed. Probing the Raft address cannot confirm that, so accept the
    // port that the member advertises.
    if (claimed.host === host && claimed.raftPort === raftPort) return true;
    return !(await this.#isAt(member, member)) && (await this.#isAt(member, claimed));
  }

  async #isAt({ nodeId, name }: Member, { host, raftPort: port }: MemberAddress): Promise<boolean> {
    const { transport } = this.#options;
    if (host === "") return false;
    try {
      const { socket, accepted } = await transport.connect({ name, host, port }, "address");
      socket.close();
      return accepted.nodeId === nodeId;
    } catch {
      return false;
    }
  }
}

function isSame(a: MemberAddress, b: MemberAddress): boolean {
  return a.host === b.host && a.raftPort === b.raftPort && a.rpcPort === b.rpcPort;
}
