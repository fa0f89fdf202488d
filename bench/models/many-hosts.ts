/** The part `hosts` of `models`: eight hosts with slow links load one cold model at once, beside one. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { compare, type Figure, figure, shown } from "../figure.ts";
import type { HostLoad, HostLoadRequest } from "./host-loads.ts";
import type { Part } from "./part.ts";

const [hosts, shards, linkBytesPerSecond] = [8, 4, 10e6];
const patterns = ["scan", "ranks"];

export async function manyHosts({ home, sizeMib }: Part): Promise<Figure[]> {
  const shardPath = join(home, "model", "shard");
  await mkdir(join(home, "model"));
  await writeFile(shardPath, randomBytes((sizeMib / shards) * 2 ** 20));
  const script = join(import.meta.dirname, "host-loader.py");
  const expected = shards * outputOf(run("python3", script, "scan", join(home, "model"))).checksum;
  const commands = patterns.map((pattern) => ["python3", script, pattern]);
  const [one, many] = [1, hosts].map((count) =>
    loadsOf({ hosts: count, linkBytesPerSecond, shardPath, shards, commands }),
  );
  const secondsOf = ({ outputs }: HostLoad) => {
    for (const each of outputs) assert.equal(outputOf(each).checksum, expected);
    return Math.max(...outputs.map((each) => outputOf(each).seconds));
  };
  return patterns.flatMap((pattern, i) => {
    const load = many![i]!;
    const cpu = Object.entries(load.cpuSeconds).map(([kind, value]) => `${kind} ${shown(value)} s`);
    const setup = `${sizeMib} MiB, ${hosts} hosts, links of ${linkBytesPerSecond / 1e6} MB/s`;
    const links = `the busiest sent ${shown(load.sent)} and received ${shown(load.received)} × the model`;
    const busy = `CPUs ${Math.round(100 * load.cpuShare)} % busy (${cpu.join(", ")})`;
    const time = figure(
      "models",
      `hosts-${pattern}`,
      secondsOf(load),
      "s",
      `${setup}; ${links}; ${busy}`,
    );
    return [
      compare(time, { name: "one host", value: secondsOf(one![i]!), lowerIsBetter: true }),
      figure("models", `hosts-${pattern}-origin`, load.fetched, "× the model", setup),
    ];
  });
}

function loadsOf(request: HostLoadRequest): HostLoad[] {
  const program = [process.execPath, "--import=tsx", join(import.meta.dirname, "host-loads.ts")];
  const output = run("sh", "scripts/in-namespaces.sh", ...program, JSON.stringify(request));
  process.stderr.write(output);
  return output
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line) as HostLoad);
}

function run(command: string, ...args: string[]): string {
  return execFileSync(command, args, { stdio: ["ignore", "pipe", "inherit"], encoding: "utf8" });
}

function outputOf(line: string): { seconds: number; checksum: number } {
  const [seconds, checksum] = line.split(" ").map(Number) as [number, number];
  return { seconds, checksum };
}
