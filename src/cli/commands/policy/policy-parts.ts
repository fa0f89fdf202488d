/**
 * Values of policies that have parts, of which people change one and mean the others to stay: quotas, copies, and whom what is made
 * belongs to.
 */
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import type { PathPolicy, PolicyKey } from "../../../rpc/protocol/path-policy.ts";
import { parseMode, parseNumber } from "../../units.ts";

/** `none` takes a part away, one that is absent stays as it is. */
type PartsOf<T> = { readonly [K in keyof T]?: Exclude<T[K], undefined> | "none" | undefined };

export interface PolicyParts {
  readonly quota?: PartsOf<NonNullable<PathPolicy["quota"]>> | undefined;
  readonly replication?: PartsOf<NonNullable<PathPolicy["replication"]>> | undefined;
  readonly owner?: PartsOf<NonNullable<PathPolicy["owner"]>> | undefined;
}

/** A parser that takes `none` too. */
export function orNone(parse: (text: string) => number): (text: string) => number | "none" {
  return (text) => (text === "none" ? text : parse(text));
}

export interface OwnerOptions {
  readonly uid?: number | "none";
  readonly gid?: number | "none";
  readonly mode?: number | "none";
  readonly umask?: number | "none";
}

export function withOwnerOptions(command: Command): Command {
  return command
    .option("--uid <uid>", "user of what is made below, or none", orNone(parseNumber))
    .option("--gid <gid>", "group of what is made below, or none", orNone(parseNumber))
    .option("--mode <bits>", "mode bits that what is made below has, or none", orNone(parseMode))
    .option("--umask <bits>", "mode bits that it lacks, or none", orNone(parseMode));
}

/** Whether any part is said. */
export function isSaid(parts: Readonly<Record<string, unknown>> | undefined): boolean {
  return parts !== undefined && Object.values(parts).some((part) => part !== undefined);
}

/** What is to be set and which keys are to go, where `own` is said so far. */
export function merged(
  own: PathPolicy,
  { quota, replication, owner }: PolicyParts,
): { readonly values: Partial<PathPolicy>; readonly gone: readonly PolicyKey[] } {
  const values: { -readonly [K in PolicyKey]?: PathPolicy[K] } = {};
  const gone: PolicyKey[] = [];
  if (isSaid(quota)) {
    const { bytes, inodes } = { ...own.quota, ...said(quota) };
    if (bytes === undefined && inodes === undefined) gone.push("quota");
    else values.quota = { bytes, inodes };
  }
  if (isSaid(replication)) {
    const { min = 0, max } = { ...own.replication, ...said(replication) };
    if (min === 0 && max === undefined) gone.push("replication");
    else values.replication = { min, max };
  }
  if (isSaid(owner)) {
    const { uid, gid, mode, umask } = { ...own.owner, ...said(owner) };
    if ([uid, gid, mode, umask].every((part) => part === undefined)) gone.push("owner");
    else values.owner = { uid, gid, mode, umask };
  }
  return { values, gone };
}

/** The parts that are said, those that are to go as `undefined`. */
function said<T extends object>(parts: T | undefined): { [K in keyof T]: Exclude<T[K], "none"> } {
  const entries = Object.entries(parts ?? {}).filter(([, part]) => part !== undefined);
  return Object.fromEntries(
    entries.map(([name, part]: [string, unknown]) => [name, part === "none" ? undefined : part]),
  ) as { [K in keyof T]: Exclude<T[K], "none"> };
}

/** Sets whole values and parts of others; returns what is said for the path then. */
export async function setPolicy(
  { policies }: Pick<WeirClient, "policies">,
  path: string,
  whole: Partial<PathPolicy>,
  parts: PolicyParts,
): Promise<PathPolicy> {
  const { values, gone } = merged((await policies.get(path)).own, parts);
  const wanted = { ...whole, ...values };
  if (isSaid(wanted) || gone.length === 0) await policies.set(path, wanted);
  if (gone.length > 0) await policies.clear(path, gone);
  return (await policies.get(path)).own;
}
