/**
 * Simulates three masters and three clients that lease and change the same directories, under
 * pauses, partitions, clock drift, failover and session expiry. A seed determines the whole run.
 *
 * Invariants
 * 1. After every step, no client trusts a lease that has ended, or would answer from a lease with
 *    anything but the committed state (`Client.check`).
 * 2. Once the faults have healed, every recall is answered or enforced.
 */
import { setImmediate as settle } from "node:timers/promises";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { leasesOn, openRecalls } from "../../../src/master/state/directory-leases/table.ts";
import { maxClockRateRatio } from "../../../src/rpc/protocol/directory-leases.ts";
import { Timeline } from "../timeline.ts";
import { require } from "../violation.ts";
import { Client } from "./client.ts";
import { Host } from "./host.ts";
import { Master, voters } from "./master.ts";
import { UserRecalls } from "./user-recalls.ts";
import { WideLeases } from "./wide-leases.ts";

const busyMs = 40_000;
const longestFaultMs = 7000;
const calmMs = longestFaultMs + 13_000;
/** Clients use only the newest directories, because the older ones are contended. */
const activeDirectories = 5;

export interface LeaseBug {
  /** The rate of the fast clocks, where that of the slow ones is 1. */
  readonly rateRatio?: number;
  readonly client?: (client: Client) => void;
}

/** Returns counts of what happened, and a hash of the final state. @throws Violation */
export async function simulateLeases(seed: number, bug: LeaseBug = {}, variant?: "users" | "wide") {
  const random = seededRandom(Math.imul(seed, 0x9e3779b1));
  const timeline = new Timeline();
  // Fast masters and slow clients are the dangerous case.
  const host = (fastPercent: number) => {
    const isFast = random.below(100) < fastPercent;
    return new Host(timeline, random, isFast ? (bug.rateRatio ?? maxClockRateRatio) : 1);
  };
  const masters: Master[] = [];
  for (const id of voters) masters.push(new Master(id, host(80), random, masters));
  const users = variant === "users" ? new UserRecalls(masters) : undefined;
  const wide = variant === "wide" ? new WideLeases(masters, random) : undefined;
  const clients = Array.from({ length: 3 }, () => new Client(host(20), random, masters));
  for (const client of clients) bug.client?.(client);
  const committed = () =>
    masters
      .map((each) => each.metastore)
      .reduce((a, b) => (a.appliedIndex < b.appliedIndex ? b : a));

  const crashes: unknown[] = [];
  const repeat = (on: Host | Timeline, longestPauseMs: number, action: () => Promise<unknown>) => {
    on.after(random.below(longestPauseMs), () => {
      if (timeline.nowMs > busyMs) return;
      action().catch((error: unknown) => error instanceof WeirError || crashes.push(error));
      repeat(on, longestPauseMs, action);
    });
  };
  const directories: InodeId[] = [];
  for (const client of clients) {
    repeat(client.host, 5000, async () =>
      directories.push(...(wide?.nextDirectories() ?? [await client.mkdir(`d${timeline.steps}`)])),
    );
    repeat(client.host, 250, async () => {
      if (directories.length > 0)
        await client.act(directories.slice(-activeDirectories), committed());
    });
    if (wide === undefined) continue;
    repeat(client.host, 150, async () => {
      if (directories.length > 0)
        await wide.act(client, directories.slice(-activeDirectories), committed());
    });
  }
  repeat(timeline, 5000, () => strike(random, timeline, masters, clients));
  if (users !== undefined) repeat(timeline, 25_000, () => users.chmod());

  const open = () => openRecalls(directories.flatMap((id) => leasesOn(committed(), id)));
  while (timeline.nowMs < busyMs || open().length > 0) {
    require(timeline.nowMs < busyMs + calmMs, () => `open recalls: ${JSON.stringify(open())}`);
    const { appliedIndex } = committed();
    timeline.step();
    await settle();
    for (const { unexpected } of masters) crashes.push(...unexpected);
    if (crashes.length > 0) throw crashes[0];
    const state = committed();
    users?.check(clients, directories.slice(-2 * activeDirectories), state);
    for (const client of clients) {
      // Time alone cannot make an answer wrong.
      if (state.appliedIndex === appliedIndex && client.host.lastStep < timeline.steps) continue;
      client.check(directories.slice(-2 * activeDirectories), state);
      wide?.check(client, directories.slice(-2 * activeDirectories), state);
    }
  }
  const terms = masters.flatMap((master) => master.terms);
  return {
    hash: committed().hash(),
    chmods: users?.changes ?? 0,
    wideAnswers: wide?.answers ?? 0,
    failovers: terms.length - 1,
    answers: clients.reduce((sum, { answers }) => sum + answers, 0),
    recalled: terms.reduce((sum, { counts }) => sum + counts.recalled, 0),
    revoked: terms.reduce((sum, { counts }) => sum + counts.revoked, 0),
  };
}

/** Injects one fault, which heals by itself. Faults can overlap. */
async function strike(
  random: Random,
  { nowMs }: Timeline,
  masters: readonly Master[],
  clients: readonly Client[],
): Promise<void> {
  const one = <T>(all: readonly T[]) => all[random.below(all.length)]!;
  const leader = masters.find(({ leadership }) => leadership.leaderTerm) ?? one(masters);
  const { host } = one([leader, one(masters), ...clients]);
  const untilMs = nowMs + random.below(longestFaultMs);
  const kind = one(["pause", "pause", "isolate", "isolate", "cut", "transfer", "expire"] as const);
  if (kind === "pause") host.pausedUntilMs = untilMs;
  else if (kind === "transfer") leader.step({ kind, to: undefined });
  else if (kind === "expire") {
    const session = one(clients).session.current;
    if (session === undefined) return;
    await leader.proposer.propose(
      [{ kind: "closeSession", session }],
      new AbortController().signal,
    );
  } else {
    // An isolated master still reaches the clients, which must not believe it.
    for (const { host: other } of masters) {
      if (kind === "isolate" || random.below(2) === 0) host.cutUntilMs.set(other, untilMs);
      if (kind === "isolate" || random.below(2) === 0) other.cutUntilMs.set(host, untilMs);
    }
  }
}
