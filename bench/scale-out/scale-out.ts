/** `scale-out`: what more workers add in bandwidth, and what workers and clients cost the masters. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { withTempDir } from "../../test/support/temp-dir.ts";
import { chosen } from "../chosen.ts";
import { compare, type Figure, figure } from "../figure.ts";
import type { BenchOptions } from "../options.ts";
import type { Bandwidth, Topology } from "./bandwidth.ts";
import { masterCosts } from "./master-costs.ts";

/** The topologies that are compared with one worker. */
const topologies = { speedup: { workers: 8 }, shared: { workers: 8, sharedServers: 3 } };

export async function run(options: BenchOptions): Promise<Figure[]> {
  const parts = chosen(options.only, [...Object.keys(topologies), "masters"]);
  const figures: Figure[] = [];
  let one: Bandwidth | undefined;
  for (const [part, topology] of Object.entries(topologies)) {
    if (!parts.includes(part)) continue;
    one ??= await bandwidthOf({ workers: 1 }, options);
    const { megabytesPerSecond, setup } = await bandwidthOf(topology, options);
    const suffix = part === "speedup" ? "" : `-${part}`;
    const speedup = megabytesPerSecond / one.megabytesPerSecond;
    figures.push(
      compare(figure("scale-out", `cached${suffix}`, megabytesPerSecond, "MB/s", setup), {
        name: "one worker",
        value: one.megabytesPerSecond,
      }),
      figure("scale-out", `speedup${suffix}`, speedup, "× one worker", setup),
    );
  }
  return parts.includes("masters") ? [...figures, ...(await masterCosts(options))] : figures;
}

function bandwidthOf(topology: Topology, { seconds, proxied }: BenchOptions): Promise<Bandwidth> {
  return withTempDir(async (directory) => {
    const program = ["--import=tsx", join(import.meta.dirname, "bandwidth.ts")];
    const request = JSON.stringify({ ...topology, seconds, proxied });
    const child = spawn("sh", ["scripts/in-namespaces.sh", process.execPath, ...program, request], {
      stdio: ["ignore", "pipe", "inherit"],
      env: { ...process.env, TMPDIR: directory },
    });
    const [output] = await Promise.all([text(child.stdout), once(child, "exit")]);
    if (child.exitCode !== 0) throw new Error("the measurement failed (above)");
    process.stderr.write(output);
    return JSON.parse(output) as Bandwidth;
  });
}
