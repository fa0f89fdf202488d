/** What the process of a client is told at its start, and how it tells what it does. */
import { readFileSync } from "node:fs";
import { type Random, sleep } from "../src/lib/clock.ts";
import { type Config, loadConfig } from "../src/lib/config/config.ts";
import { encodeLine, type Timed } from "./history.ts";
import { randomOf } from "./nemesis.ts";
import type { RunOptions } from "./workload.ts";

/** Its one argument, as JSON. */
export interface ClientOrder extends RunOptions {
  /** From 0 on, below `clients`. */
  readonly client: number;
  readonly configPath: string;
  /** Where its host has the cluster mounted, if it has. */
  readonly mountPoint: string | undefined;
}

export interface ClientStart extends ClientOrder {
  readonly config: Config;
  readonly random: Random;
  /** Of `process.hrtime`: no operation is begun after it. */
  readonly untilNs: bigint;
  /** Resolves when the next operation may begin. */
  readonly rateLimit: () => Promise<void>;
  readonly record: (operation: Timed) => void;
}

/** Of this process. */
export function clientStart(): ClientStart {
  const order = JSON.parse(process.argv[2]!) as ClientOrder;
  const { configPath: path, seed, client, seconds, rate } = order;
  const file = { path, text: readFileSync(path, "utf8") };
  return {
    ...order,
    config: loadConfig({ file, environment: process.env }),
    random: randomOf(seed, client),
    untilNs: process.hrtime.bigint() + BigInt(Math.round(seconds * 1e9)),
    rateLimit: async () => (rate === undefined ? undefined : nextBeat(1000 / rate)),
    record: (operation) => process.stdout.write(`${encodeLine(operation)}\n`),
  };
}

/** All clients have the same beat, so that their operations meet, however few they are. */
function nextBeat(everyMs: number): Promise<void> {
  const nowMs = Number(process.hrtime.bigint()) / 1e6;
  return sleep(Math.ceil(everyMs - (nowMs % everyMs)));
}
