/** `throughput`: the CPU time and the speed of large transfers. Each part starts its own cluster. */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { chosen } from "../chosen.ts";
import type { Figure } from "../figure.ts";
import { run as runGateway } from "../gateway.ts";
import type { BenchOptions } from "../options.ts";
import { run as runReads } from "../reads/reads.ts";
import { localReads } from "./local.ts";
import type { Part } from "./part.ts";
import { manyStreams, oneStream } from "./remote.ts";
import { modelLoads } from "./safetensors.ts";
import { mib } from "./workload.ts";

const parts: Readonly<Record<string, (part: Part) => Promise<Figure[]>>> = {
  remote: oneStream,
  threads: manyStreams,
  local: localReads,
  safetensors: modelLoads,
  async scan(part) {
    const systems = ["local", "remote", "rclone"];
    const figures = await runReads({ ...part, only: ["scan"], systems, fresh: true });
    return figures.filter(({ figure }) => figure.startsWith("scan-cold"));
  },
  s3: (part) => runGateway({ ...part, only: ["s3-large"] }),
};

export async function run(options: BenchOptions): Promise<Figure[]> {
  const figures: Figure[] = [];
  for (const name of chosen(options.only, Object.keys(parts))) {
    const home = await mkdtemp(join(tmpdir(), "weir-throughput-"));
    const bucket = await SyntheticBucket.start();
    try {
      const part = { ...options, home, bucket, bytes: options.sizeMib * mib };
      figures.push(...(await parts[name]!(part)));
    } finally {
      await bucket.close();
      await rm(home, { recursive: true, force: true });
    }
  }
  return figures.map((each) => ({ ...each, bench: "throughput" }));
}
