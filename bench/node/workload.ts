/** Runs workload.py, and describes the files that it reads. */
import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";
import type { DataSet } from "../../test/support/servers/synthetic-bucket.ts";
import { type Figure, figure } from "../figure.ts";
import { mib, type Transfer } from "../throughput/workload.ts";

/** Each reads files of its own, so that each is a first pass. */
export const shardCases = ["stream", "streams", "shared", "mapped"] as const;
export const writeCases = ["save", "saves", "creates"] as const;
export type Case = (typeof shardCases | typeof writeCases)[number] | "epoch" | "forget";

export interface Sizes {
  readonly ranks: number;
  readonly shardMib: number;
  readonly images: number;
}

export interface Result extends Transfer {
  readonly files: number;
}

/** Runs a Python program, given by its path in the repository, and returns its output. */
export type Python = (program: string, argument: string) => Promise<string>;

const imageBytes = 110_000;
const perDirectory = 200;
export const repository = join(import.meta.dirname, "../..");

export function shardsOf({ ranks, shardMib }: Sizes): DataSet {
  return { files: ranks + 3, perDirectory, fileBytes: shardMib * mib };
}

export function imagesOf({ images }: Sizes): DataSet {
  return { files: images, perDirectory, fileBytes: imageBytes };
}

export function pythonAt(interpreter: string, cwd?: string): Python {
  return async (program, argument) => {
    const options = { cwd, env: { ...process.env, WEIR_CONFIG: undefined }, timeout: 3_600_000 };
    const args = [join(repository, program), argument];
    return (await promisify(execFile)(interpreter, args, options)).stdout;
  };
}

/** Runs a case in a directory, or below a `weir://` URL. @throws Error if it reads wrong bytes */
export async function runCase(
  name: Case,
  root: string,
  sizes: Sizes,
  python = pythonAt("python3"),
): Promise<Result> {
  const job = { ...sizes, case: name, root, imageBytes, perDirectory };
  return JSON.parse(await python("bench/node/workload.py", JSON.stringify(job))) as Result;
}

/** Returns files per second for small files, and otherwise MiB per second. */
export function rateOf(name: Case, { seconds, bytes, files }: Result): number {
  return (isOfSmallFiles(name) ? files : bytes / mib) / seconds;
}

export function rateRow(title: string, name: Case, result: Result, setup: string): Figure {
  const unit = isOfSmallFiles(name) ? "files/s" : "MiB/s";
  const size = `${Math.round(result.bytes / mib)} MiB`;
  return figure("node", title, rateOf(name, result), unit, `${size}, ${setup}`);
}

function isOfSmallFiles(name: Case): boolean {
  return name === "epoch" || name === "creates";
}
