/** All fault kinds, with their nemesis, their requirements and which of them may overlap. */
import type { Need } from "../../scripts/tests/needs.ts";

/**
 * Facilities that faults need beyond signals, files and proxies. All except the bucket require root
 * and namespaces.
 */
export type Means =
  | "hosts"
  | "shaping"
  | "masters' disks"
  | "workers' disks"
  | "all disks"
  | "machines"
  | "cgroups"
  | "bucket";

/** Faults in one lane run sequentially. Different lanes run concurrently. */
const laneNames = ["masters", "around", "workers", "mounts"] as const;

type Row = readonly [nemesis: string, lane: (typeof laneNames)[number], needs?: Means];

/** An operator's mistakes, which only the workload `mistakes` makes, one at a time. */
const mistakes = {
  "wipe-master": ["wipe", "masters", "hosts"],
  "wipe-masters": ["wipe", "masters", "hosts"],
  "wrong-cluster": ["wipe", "masters", "hosts"],
  "restore-backup": ["restore", "masters", "hosts"],
  "restore-twice": ["restore", "masters", "hosts"],
  "restore-older": ["restore", "masters", "hosts"],
  "roll-back-master": ["roll-back", "masters", "hosts"],
  "roll-back-masters": ["roll-back", "masters", "hosts"],
  "roll-back-disk": ["roll-back", "masters", "hosts"],
  "swap-tiers": ["swap", "masters", "hosts"],
  "swap-disks": ["swap", "masters", "hosts"],
  "double-master": ["double", "masters", "hosts"],
  "double-worker": ["double", "masters", "hosts"],
  "double-mount": ["double", "masters", "hosts"],
  "clone-master": ["double", "masters", "hosts"],
  "clone-disk": ["double", "masters", "hosts"],
} as const satisfies Record<string, Row>;

export type MistakeKind = keyof typeof mistakes;

export const mistakeKinds = Object.keys(mistakes) as readonly MistakeKind[];

const table = {
  "cut-leader": ["partition", "around"],
  "cut-one": ["partition", "around"],
  "cut-minority": ["partition", "around"],
  "cut-majority": ["partition", "around"],
  "cut-ring": ["partition", "around"],
  "cut-bridge": ["partition", "around"],
  "cut-one-way": ["partition", "around", "hosts"],
  "isolate-worker": ["partition", "workers", "hosts"],
  "isolate-mount": ["partition", "mounts", "hosts"],
  "lose-packets": ["partition", "around", "shaping"],
  "delay-packets": ["partition", "around", "shaping"],
  "slow-links": ["partition", "around", "shaping"],

  "kill-leader": ["kill", "masters"],
  "kill-follower": ["kill", "masters"],
  "kill-some": ["kill", "masters"],
  "kill-masters": ["kill", "masters"],
  "kill-worker": ["kill", "workers"],
  "kill-gateway": ["kill", "mounts"],
  "lose-workers": ["kill", "workers"],

  "reboot-workers": ["reboot", "workers"],
  "reboot-cluster": ["reboot", "workers"],

  "pause-leader": ["pause", "masters"],
  "pause-and-cut-leader": ["pause", "masters"],
  "pause-some": ["pause", "masters"],
  "pause-worker": ["pause", "workers"],
  "pause-mount": ["pause", "mounts"],

  "busy-cpus": ["starve", "around"],
  "limit-cpu": ["starve", "around", "cgroups"],

  "skip-clock": ["clock", "around", "machines"],
  "drift-clock": ["clock", "around", "machines"],

  "fill-disk": ["disk", "masters", "masters' disks"],
  "fail-disk": ["disk", "masters", "masters' disks"],
  "slow-disk": ["disk", "around", "machines"],
  "fill-worker": ["disk", "workers", "workers' disks"],
  "fail-worker-disk": ["disk", "workers", "workers' disks"],
  "cut-power": ["disk", "masters", "masters' disks"],
  "cut-worker-power": ["disk", "workers", "workers' disks"],

  blackout: ["power", "masters", "all disks"],

  "damage-journal": ["damage", "masters", "hosts"],
  "damage-state": ["damage", "masters", "hosts"],
  "damage-snapshot": ["damage", "masters", "machines"],
  "damage-blocks": ["damage", "workers"],

  "kill-nats": ["nats", "around"],
  "pause-nats": ["nats", "around"],
  "slow-nats": ["nats", "around", "shaping"],
  "cut-clients": ["nats", "around"],
  "cut-worker": ["nats", "workers"],

  "cut-store": ["store", "around", "bucket"],
  "slow-store": ["store", "around", "bucket"],
  "busy-store": ["store", "around", "bucket"],

  // Proxies do not suffice, because a membership change logs the real addresses.
  "replace-master": ["members", "masters", "hosts"],
  "restart-masters": ["members", "masters"],
  "move-lead": ["members", "around"],

  "kill-fuse": ["fuse", "around"],
  "restart-fuse": ["fuse", "around"],

  "crash-threads": ["threads", "mounts"],

  ...mistakes,
} as const satisfies Record<string, Row>;

export type FaultKind = keyof typeof table;

const rows: Readonly<Record<string, Row>> = table;

export const faultKinds = Object.keys(table) as readonly FaultKind[];

/** These need a workload whose clients have mounts and expect them to be struck. */
export const mountFaults: readonly FaultKind[] = ["kill-fuse", "restart-fuse"];

/** These silence a mount for longer than its directory leases last. */
export const holderFaults: readonly FaultKind[] = ["pause-mount", "isolate-mount"];

/** These need a workload whose clients survive the end of their gateway or mount. */
export const gatewayFaults: readonly FaultKind[] = ["kill-gateway", "blackout"];

/** These need a workload that turns the data threads on. */
export const threadFaults: readonly FaultKind[] = ["crash-threads"];

export const starvationFaults = ["busy-cpus", "limit-cpu"] as const;
export type StarvationFault = (typeof starvationFaults)[number];

/** The other clients' mounts are only restarted, so any failed call there is a violation. */
export function mayBeKilled(client: number): boolean {
  return client % 2 === 0;
}

export const clusterFaults = faultKinds.filter(
  (kind) =>
    ![mountFaults, holderFaults, gatewayFaults, threadFaults, mistakeKinds].flat().includes(kind),
);

/** Excludes the fault that legitimately loses unpersisted data without lineage. */
export const survivable = clusterFaults.filter((kind) => kind !== "lose-workers");

/** A nemesis is a family of faults. */
export const nemeses = [...new Set(faultKinds.map((kind) => table[kind][0]))];

/** Expands `all`, `none`, a nemesis or a fault kind. Returns undefined for other words. */
export function kindsNamed(word: string): readonly FaultKind[] | undefined {
  const named = faultKinds.filter((kind) => ["all", kind, table[kind][0]].includes(word));
  return named.length > 0 || word === "none" ? named : undefined;
}

export function inLanes(kinds: readonly string[]): string[][] {
  // A blackout strikes every process, so no other fault may overlap it.
  if (kinds.includes("blackout")) return [[...kinds]];
  return laneNames.map((lane) => kinds.filter((kind) => rows[kind]![1] === lane));
}

export function needing(means: Means, kinds: readonly string[]): string[] {
  const matching = means.endsWith("disks") ? [means, "all disks"] : [means];
  return kinds.filter((kind) => matching.some((each) => each === rows[kind]![2]));
}

/** Returns a fault's requirement, named as in `WEIR_TEST_WITHOUT`. */
export function needOf(kind: FaultKind): Need | undefined {
  if (mountFaults.includes(kind)) return "fuse";
  const means = rows[kind]![2];
  return means && (means === "bucket" ? "s3" : "netns");
}

/** Returns the maximum durations of long faults. In long runs, pauses last up to a minute. */
export function longestMs(durationMs: number): Partial<Record<FaultKind, number>> {
  const stopped = Math.min(60_000, Math.max(3000, durationMs / 4));
  const away = 10_000;
  return {
    "pause-leader": stopped,
    "pause-some": stopped,
    "pause-worker": Math.max(stopped, away),
    "cut-worker": away,
    "isolate-worker": away,
    "cut-store": away,
    "busy-cpus": stopped,
    "limit-cpu": stopped,
  };
}

/** These need five masters. With three, a minority is one master and a ring cuts nothing. */
const ofFive: readonly string[] = ["cut-minority", "cut-majority", "cut-ring"];

export function mastersFor(kinds: readonly string[]): 3 | 5 {
  return kinds.some((kind) => ofFive.includes(kind)) ? 5 : 3;
}
