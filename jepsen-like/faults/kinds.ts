/** All kinds of fault: the nemesis that each belongs to, what it needs of the machine, and which of them may come together. */
import type { Need } from "../../scripts/tests/needs.ts";

/** What faults are made with, besides signals, files and cuts of whole connections. All but a bucket are root's, with namespaces. */
export type Means =
  | "hosts"
  | "shaping"
  | "masters' disks"
  | "workers' disks"
  | "machines"
  | "bucket";

/** Faults of one lane come one after the other; those of the others may come at the same time. */
const laneNames = ["masters", "around", "workers"] as const;

type Row = readonly [nemesis: string, lane: (typeof laneNames)[number], needs?: Means];

const table = {
  "cut-leader": ["partition", "around"],
  "cut-one": ["partition", "around"],
  "cut-minority": ["partition", "around"],
  "cut-majority": ["partition", "around"],
  "cut-ring": ["partition", "around"],
  "cut-bridge": ["partition", "around"],
  "cut-one-way": ["partition", "around", "hosts"],
  "isolate-worker": ["partition", "workers", "hosts"],
  "lose-packets": ["partition", "around", "shaping"],
  "delay-packets": ["partition", "around", "shaping"],
  "slow-links": ["partition", "around", "shaping"],

  "kill-leader": ["kill", "masters"],
  "kill-follower": ["kill", "masters"],
  "kill-some": ["kill", "masters"],
  "kill-masters": ["kill", "masters"],
  "kill-worker": ["kill", "workers"],
  "lose-workers": ["kill", "workers"],

  "reboot-workers": ["reboot", "workers"],
  "reboot-cluster": ["reboot", "workers"],

  "pause-leader": ["pause", "masters"],
  "pause-some": ["pause", "masters"],
  "pause-worker": ["pause", "workers"],

  "skip-clock": ["clock", "around", "machines"],
  "drift-clock": ["clock", "around", "machines"],

  "fill-disk": ["disk", "masters", "masters' disks"],
  "fail-disk": ["disk", "masters", "masters' disks"],
  "slow-disk": ["disk", "around", "machines"],
  "fill-worker": ["disk", "workers", "workers' disks"],
  "fail-worker-disk": ["disk", "workers", "workers' disks"],
  "cut-power": ["disk", "masters", "masters' disks"],
  "cut-worker-power": ["disk", "workers", "workers' disks"],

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

  // Not behind proxies: a change of the members writes their real addresses into the log.
  "replace-master": ["members", "masters", "hosts"],
  "restart-masters": ["members", "masters"],
  "move-lead": ["members", "around"],

  "kill-fuse": ["fuse", "around"],
  "restart-fuse": ["fuse", "around"],
} as const satisfies Record<string, Row>;

export type FaultKind = keyof typeof table;

const rows: Readonly<Record<string, Row>> = table;

export const faultKinds = Object.keys(table) as readonly FaultKind[];

/** These need a workload whose clients have mounts and expect them to be struck. */
export const mountFaults: readonly FaultKind[] = ["kill-fuse", "restart-fuse"];

/** The other clients' mounts are only restarted, so any failed call there is a violation. */
export function mayBeKilled(client: number): boolean {
  return client % 2 === 0;
}

export const clusterFaults = faultKinds.filter((kind) => !mountFaults.includes(kind));

/** All but the one after which bytes are rightly gone that no store has and no job makes. */
export const survivable = clusterFaults.filter((kind) => kind !== "lose-workers");

/** A nemesis is a family of faults. */
export const nemeses = [...new Set(faultKinds.map((kind) => table[kind][0]))];

/** The kinds that a word stands for: `all`, `none`, a nemesis, or one kind. Undefined for any other. */
export function kindsNamed(word: string): readonly FaultKind[] | undefined {
  const named = faultKinds.filter((kind) => ["all", kind, table[kind][0]].includes(word));
  return named.length > 0 || word === "none" ? named : undefined;
}

export function inLanes(kinds: readonly string[]): string[][] {
  return laneNames.map((lane) => kinds.filter((kind) => rows[kind]![1] === lane));
}

export function needing(means: Means, kinds: readonly string[]): string[] {
  return kinds.filter((kind) => rows[kind]![2] === means);
}

/** What a machine must have for a kind, by the name under which tests do without it. */
export function needOf(kind: FaultKind): Need | undefined {
  if (mountFaults.includes(kind)) return "root";
  const means = rows[kind]![2];
  return means && (means === "bucket" ? "s3" : "netns");
}

/** Of those that last longer than others where a run has time for it: processes stay stopped for up to a minute. */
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
  };
}

/** Three masters have no minority but one of them, and a ring of three is whole. */
const ofFive: readonly string[] = ["cut-minority", "cut-majority", "cut-ring"];

export function mastersFor(kinds: readonly string[]): 3 | 5 {
  return kinds.some((kind) => ofFive.includes(kind)) ? 5 : 3;
}
