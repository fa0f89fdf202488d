/**
 * Loads a cold safetensors file from four processes, which map it, beside one cold sequential read.
 * load-model.py describes the patterns.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { settledCounts } from "../../test/support/read-costs/pass.ts";
import { keyOf, SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { chosen } from "../chosen.ts";
import { using } from "../everyday/systems.ts";
import { compare, type Figure } from "../figure.ts";
import { distance, WeirReader } from "../reads/systems.ts";
import { logged, medians, row } from "./figures.ts";
import type { Part } from "./part.ts";

const run = promisify(execFile);
// conda-forge has no safetensors for Python 3.15.
const packages = ["python=3.14.8", "numpy=2.5.5", "safetensors=0.7.0"];
const patterns = ["replicas", "tensors", "slices"];

export async function modelLoads({ home, sizeMib, runs, systems }: Part): Promise<Figure[]> {
  const { stdout: prefix } = await run("sh", ["scripts/conda.sh", "bench-models", ...packages]);
  const python = async (...args: string[]) => {
    const script = join(import.meta.dirname, "load-model.py");
    const { stdout } = await run(join(prefix.trim(), "bin/python"), [script, ...args]);
    return stdout.split(" ").map(Number);
  };
  const [expected] = await python("write", join(home, "model"), `${sizeMib}`);
  const content = await readFile(join(home, "model"));
  const set = { files: 1, perDirectory: 1, fileBytes: content.length, content };
  const bucket = await SyntheticBucket.start(distance);

  const readCold = async (weir: WeirReader, pattern: string) => {
    const name = bucket.add(set);
    const path = join(await weir.attach(bucket, name), keyOf(set, 0));
    const [seconds, checksum] = await python(pattern, path);
    if (pattern !== "sequential") assert.equal(checksum, expected);
    const { get, bytes } = await settledCounts(bucket);
    assert.ok(bytes >= content.length, "the file was not cold");
    // Give every pass the same free space.
    await weir.command("fs", "free", `/${name}`);
    const perByte = (bytes / content.length).toFixed(2);
    return { seconds: seconds!, setup: `${sizeMib} MiB; ${get} GETs, ${perByte} bytes per byte` };
  };
  const figures: Figure[] = [];
  const measure = async (weir: WeirReader, system: string) => {
    // Warms up the servers.
    await readCold(weir, "sequential");
    for (let round = 0; round < runs; round++) {
      const { seconds: value } = await readCold(weir, "sequential");
      const peer = { name: "a cold sequential read", value, lowerIsBetter: true };
      for (const pattern of patterns) {
        const { seconds, setup } = await readCold(weir, pattern);
        const ours = row(`safetensors-${pattern}-${system}`, seconds, "s", setup);
        figures.push(...logged([compare(ours, peer)]));
      }
    }
  };
  try {
    for (const system of chosen(systems, ["local", "remote"])) {
      await mkdir(join(home, system));
      const settings = { client: { shortCircuit: system === "local" } };
      await using(new WeirReader(join(home, system), settings), (weir) => measure(weir, system));
    }
  } finally {
    await bucket.close();
  }
  return medians(figures);
}
