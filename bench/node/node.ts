/** `node`: what a GPU server asks of its storage. Each part starts its own cluster. */
import { chmod, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { chosen } from "../chosen.ts";
import type { Figure } from "../figure.ts";
import type { BenchOptions } from "../options.ts";
import { againstRclone } from "./against-rclone.ts";
import { distantStore } from "./distant.ts";
import { asRoot, asUser } from "./interfaces.ts";
import { memoryUnderLoad } from "./memory.ts";
import type { Part } from "./part.ts";
import { serialThreads } from "./serial.ts";

const parts: Readonly<Record<string, (part: Part) => Promise<Figure[]>>> = {
  root: asRoot,
  user: asUser,
  serial: serialThreads,
  rclone: againstRclone,
  distant: distantStore,
  memory: memoryUnderLoad,
};

export async function run({ only, sizeMib, files, runs }: BenchOptions): Promise<Figure[]> {
  const sizes = { ranks: 8, shardMib: sizeMib / 4, images: files ?? 8000 };
  const figures: Figure[] = [];
  for (const name of chosen(only, Object.keys(parts))) {
    const home = await mkdtemp(join(tmpdir(), "weir-node-"));
    const bucket = await SyntheticBucket.start();
    try {
      await chmod(home, 0o755);
      figures.push(...(await parts[name]!({ ...sizes, home, bucket, runs })));
    } finally {
      await bucket.close();
      await rm(home, { recursive: true, force: true });
    }
  }
  return figures.map((each) => ({ ...each, bench: "node" }));
}
