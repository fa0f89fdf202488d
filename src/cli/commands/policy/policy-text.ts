/** Formats path policies, one line per key. */
import { policyAt } from "../../../api/policies.ts";
import type { WeirClient } from "../../../client/client.ts";
import type { SyncIntervalInfo } from "../../../client/admin/path-policies.ts";
import type { FileReplicas } from "../../../rpc/protocol/namespace.ts";
import {
  type EffectivePolicy,
  type PathPolicy,
  type PolicyKey,
  type PolicySources,
  policyKeys,
} from "../../../rpc/protocol/path-policy.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { countText, type Output, printResult, sheet, joinParts } from "../../format/output.ts";
import { showPath } from "../../paths.ts";
import { replicasText } from "../fs/file-text.ts";
import { durationText, spanText } from "../../../lib/units.ts";
import { quoteName } from "../../../lib/printable.ts";

/** The command-line name of each policy key. */
export const keyNames: Readonly<Record<PolicyKey, string>> = {
  pin: "pin",
  ttl: "ttl",
  replication: "replication",
  writeType: "write-type",
  readType: "read-type",
  writeReplicas: "write-replicas",
  syncIntervalMs: "sync-interval",
  owner: "owner",
  quota: "quota",
  strictWriteReplicas: "strict-write-replicas",
  immutable: "immutable",
  trashSeconds: "trash",
  commitMarkers: "commit-markers",
  cacheShare: "cache-share",
};

const texts: { readonly [K in PolicyKey]: (value: NonNullable<PathPolicy[K]>) => string } = {
  pin: ({ medium, sources, needsShare }) =>
    joinParts([
      medium === undefined ? "yes" : `in ${medium}`,
      sources && "linked from a pinned tree",
      needsShare && "only within a share",
    ]),
  ttl: ({ seconds, action }) => `${action} after ${spanText(seconds * 1000)}`,
  replication: ({ min, max, needsShare }) =>
    joinParts([
      min === 0 && max !== undefined ? "" : `at least ${min}`,
      max === undefined ? "" : `at most ${max}`,
      needsShare && "only within a share",
    ]),
  writeType: (value) => value,
  readType: (value) => value,
  writeReplicas: (value) => String(value),
  syncIntervalMs: (value) => (value < 0 ? "never" : value === 0 ? "always" : spanText(value)),
  owner: ({ uid, gid, mode, umask }) =>
    joinParts([
      uid === undefined ? "" : `user ${uid}`,
      gid === undefined ? "" : `group ${gid}`,
      mode === undefined ? "" : `with mode ${mode.toString(8)}`,
      umask === undefined ? "" : `without mode ${umask.toString(8)}`,
    ]),
  quota: ({ bytes, inodes }) =>
    joinParts([
      bytes === undefined ? "" : `${bytes} bytes (${bytesText(bytes)})`,
      inodes === undefined ? "" : `${countText(inodes)} inodes`,
    ]),
  strictWriteReplicas: (value) => (value ? "yes" : "no"),
  immutable: () => "yes",
  trashSeconds: (seconds) => (seconds === 0 ? "off" : spanText(seconds * 1000)),
  commitMarkers: (names) => names.join(", ") || "none",
  cacheShare: ({ minBytes, maxBytes }) =>
    joinParts([
      minBytes !== undefined && `at least ${bytesText(minBytes)}`,
      maxBytes !== undefined && `at most ${bytesText(maxBytes)}`,
    ]),
};

function valueText<K extends PolicyKey>(key: K, value: NonNullable<PathPolicy[K]>): string {
  return texts[key](value);
}

/** Returns the name and formatted value of each key that is set. */
export function policyLines(policy: PathPolicy): [name: string, value: string][] {
  return policyKeys.flatMap((key) => {
    const value = policy[key];
    return value === undefined ? [] : [[keyNames[key], valueText(key, value)]];
  });
}

/** Formats a path's effective policy, with the source of each inherited value. */
export function effectiveSheet(
  { policy, sources }: EffectivePolicy,
  path: string,
  {
    replicas,
    inactive = [],
  }: { replicas?: FileReplicas | undefined; inactive?: PolicySources } = {},
): string {
  const from = new Map(sources.map((source) => [keyNames[source.key], source.path]));
  const lines = policyLines(policy).map(([name, value]): [string, string] => {
    const source = from.get(name) ?? path;
    return [name, source === path ? value : `${value} (from ${showPath(source)})`];
  });
  for (const { key, path: source } of inactive) {
    const setOn = source === path ? "" : ` (from ${showPath(source)})`;
    lines.push([keyNames[key], `no effect outside a share of the cache with a maximum${setOn}`]);
  }
  const shown = sheet([...lines, ["replicas", replicas && replicasText(replicas)]]);
  return lines.length === 0 ? `No policy applies here\n${shown}` : shown;
}

/** Describes the sync interval in effect, which may come from a mount or the configuration. */
export function syncText({ intervalMs, setOn, ageMs }: SyncIntervalInfo): string {
  const source = setOn === undefined ? "master.syncIntervalMs" : `set on ${quoteName(setOn)}`;
  return joinParts([
    `${intervalMs > 0 ? "synced after" : "synced"} ${texts.syncIntervalMs(intervalMs)} (${source})`,
    ageMs !== undefined && `last listed ${durationText(ageMs)} ago`,
  ]);
}

/** Prints a path's policies and usage with --json, otherwise `text`. */
export async function printPathPolicy(output: Output, client: WeirClient, path: string, text = "") {
  printResult(output, output.json && (await policyAt(client, path)), () => text);
}
