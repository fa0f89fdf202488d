/**
 * Decides in which queue a call to a master waits, and for which user (lib/fair-queue.ts).
 *
 * The rows that a request accesses are known only afterwards. Its user pays for them later, so the
 * first burst of expensive requests delays everybody. Reads are charged only for their size and
 * their time.
 *
 * Invariants
 * 1. The user is the request's caller after authorization. An ordinary user therefore has one share
 *    for all tokens, connections and sessions, and cannot name another user.
 * 2. Calls of workers and masters, streams and `pollRelay` never wait.
 * 3. Calls that keep sessions and leases alive never wait behind file system calls. They have a fair
 *    queue of their own. An ordinary user's flood of them goes to a second share of the main queue,
 *    where it has to yield to other users' file system calls.
 * 4. A user's calls start in the order of arrival. The users of a mount share a session and may
 *    overtake each other, but a `release` command keeps its place among all its mutations.
 */
import { type Clock, systemClock } from "../../lib/clock.ts";
import { FairQueue, type Leave, quantum } from "../../lib/fair-queue.ts";
import type { Request } from "../../rpc/protocol/commands.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import type { CallScheduler } from "../../rpc/tcp/calls.ts";
import { ordinaryUserOf } from "../../security/principal.ts";
import { rolesOfMethod } from "./roles.ts";
import { uidOf } from "../../rpc/protocol/namespace.ts";

const controlMethods: ReadonlySet<string> = new Set<keyof typeof masterApi>([
  "status",
  "otherLeader",
  "ownProblems",
  "whoami",
  "natsLogin",
  "verifyToken",
  "tokenKey",
  "findS3Key",
  "keepSession",
  "closeSession",
  "directoryLeases",
  "confirmFeed",
  "renewBlockToken",
  "workers",
  "freshness",
  "workerChanges",
  "reportTraffic",
]);

/** The cost per second of an ordinary user's control calls, above which they are a flood. */
const controlCostPerSecond = 256;

/** Rows that an ordinary command accesses, as context/row-budget.ts counts them, with a margin. */
const rowsPerUnit = 200;
/** A path in a batch needs no message, barrier or token of its own. */
const pathsPerUnit = 2;

/** Returns the cost of a request that has been applied. */
export function costOfRows(rows: number): number {
  return rows / rowsPerUnit;
}

/** @param commandsInFlight Returns the number of commands that are proposed but not applied. */
export function fairCalls(
  commandsInFlight: () => number,
  clock: Clock = systemClock,
): CallScheduler {
  const ordinary = new FairQueue({ clock, isCongested: () => commandsInFlight() > quantum / 2 });
  const control = new FairQueue({ clock });
  const isFlood = floodDetector(clock);
  const orders = new WeakMap<object, ReleaseOrder>();
  return {
    isControl: (method) => controlMethods.has(method),
    enter(method, request, { principal, connection }, sizeCost) {
      if (principal.role === "worker" || principal.role === "master") return undefined;
      // Without security, only the method shows that a call comes from a worker.
      const isOfWorker = rolesOfMethod(method).every((role) => role === "worker");
      if (isOfWorker || method === "pollRelay") return undefined;
      const { caller, commands } = request as Partial<Request>;
      const user = (caller && uidOf(caller)) ?? (principal.kind === "token" ? principal.uid : 0);
      const answersRecall = commands?.every(({ kind }) => kind === "releaseDirectories") === true;
      const paths = method === "resolveFiles" ? (request as { paths: unknown[] }).paths.length : 0;
      const cost = Math.max(1, commands?.length ?? 0, paths / pathsPerUnit, sizeCost);
      if (answersRecall || controlMethods.has(method)) {
        return ordinaryUserOf(principal) && isFlood(user, cost)
          ? ordinary.enter(`${user} control`, cost)
          : control.enter(user, cost);
      }
      if (commands === undefined || ordinaryUserOf(principal)) return ordinary.enter(user, cost);
      const order = orders.get(connection) ?? new ReleaseOrder();
      orders.set(connection, order);
      const isRelease = commands.some(({ kind }) => kind === "release");
      return order.enter(isRelease, () => ordinary.enter(user, cost));
    },
  };
}

function floodDetector(clock: Clock): (uid: number, cost: number) => boolean {
  const costs = new Map<number, number>();
  let second = 0;
  return (uid, cost) => {
    const now = Math.floor(clock.monotonicMs() / 1000);
    if (now !== second) costs.clear();
    second = now;
    const total = (costs.get(uid) ?? 0) + cost;
    costs.set(uid, total);
    return total > controlCostPerSecond;
  };
}

/**
 * A client does not wait for the response to a `release`. If that command started late, it could
 * drop a file version that another user of the same session has retained in the meantime.
 */
class ReleaseOrder {
  /** The mutations that have not started: the latest release, and those that arrived after it. */
  readonly #waiting = new Set<Promise<Leave>>();
  #release: Promise<Leave> | undefined;

  enter(isRelease: boolean, enter: () => Leave | Promise<Leave>): Leave | Promise<Leave> {
    const earlier = isRelease ? [...this.#waiting] : this.#release ? [this.#release] : [];
    const entered = earlier.length === 0 ? enter() : Promise.allSettled(earlier).then(enter);
    if (!(entered instanceof Promise)) return entered;
    if (isRelease) {
      this.#waiting.clear();
      this.#release = entered;
    }
    this.#waiting.add(entered);
    const forget = () => {
      this.#waiting.delete(entered);
      if (this.#release === entered) this.#release = undefined;
    };
    entered.then(forget, forget);
    return entered;
  }
}
