/** The workloads that `reads` runs on every system. */
import {
  bytesOf,
  type ReadCase,
  readCases,
  shuffled,
  wholeFiles,
} from "../../test/support/read-costs/cases.ts";
import { runPass } from "../../test/support/read-costs/pass.ts";
import type { DataSet } from "../../test/support/servers/synthetic-bucket.ts";
import { prepareQuery } from "./parquet.ts";

export const sharedCases = [
  "sample",
  "unsynced",
  "start",
  "epoch",
  "flat",
  "headers",
  "ranges",
  "scan",
  "duckdb",
] as const;

/** Reads once, in a new order. The rate is in the unit of the workload. */
export type Pass = () => Promise<{ rate: number; reads: number; bytes: number }>;

export interface Workload {
  readonly summary: string;
  readonly unit: string;
  readonly set: DataSet;
  /** The flags of `weir fs mount`. Default: `--read-only`. */
  readonly flags?: readonly string[];
  /** `fill` makes the reads that the first pass had no time for. Later passes have no limit. */
  open(root: string): { readonly pass: Pass; readonly fill?: () => Promise<unknown> };
}

/** Except in `epoch`, a cold pass starts no read after `seconds`. `directory` is for scratch files. */
export async function sharedWorkload(
  name: (typeof sharedCases)[number],
  directory: string,
  seconds: number,
): Promise<Workload> {
  if (name === "duckdb") return await queryIn(directory);
  if (name === "unsynced")
    return {
      ...workloadOf(readCases.sample, seconds),
      flags: ["--read-only", "--option=syncIntervalMs=86400000"],
    };
  if (name === "start") return workloadOf(readCases.epoch, seconds);
  if (name === "epoch") return workloadOf(readCases.epoch);
  if (name === "flat") return workloadOf(wholeFiles(readCases.flat.set, 2000), seconds);
  return workloadOf(readCases[name], seconds);
}

export function workloadOf({ summary, set, reads: all }: ReadCase, coldSeconds?: number): Workload {
  const isScan = all.length === 1;
  const open = (root: string) => {
    let unread = all;
    let passes = 0;
    const pass = async () => {
      const maxSeconds = passes === 0 ? coldSeconds : undefined;
      const reads = shuffled(all, passes++);
      const { count, seconds } = await runPass({ root, set, reads, maxSeconds });
      unread = reads.slice(count);
      const bytes = bytesOf(reads.slice(0, count));
      return { rate: (isScan ? bytes / 2 ** 20 : count) / seconds, reads: count, bytes };
    };
    return { pass, fill: () => runPass({ root, set, reads: unread }) };
  };
  return { summary, set, unit: isScan ? "MiB/s" : "reads/s", open };
}

async function queryIn(directory: string): Promise<Workload> {
  const query = await prepareQuery(directory);
  const open = (root: string) => ({
    pass: async () => ({ rate: 1 / (await query.secondsAt(root)), reads: 1, bytes: query.bytes }),
  });
  return { summary: query.summary, set: query.set, unit: "queries/s", open };
}
