/** What the phases of one cycle share: the cluster, their records, and ways to wait and to ask. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import type { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { programOf } from "../../../test/support/local-cluster.ts";
import type { World } from "../../world.ts";
import type { Change, Explanation, Outcome, Turn } from "./checkers.ts";
import { nowMs, Store } from "./store.ts";

export class Cycle {
  readonly world: World;
  readonly client: WeirClient;
  /** Counts from 1. Odd and even cycles have different faults. */
  readonly number: number;
  readonly loadMs: number;
  /** How long Weir has for anything that must happen eventually. */
  readonly timeoutMs: number;
  readonly store: Store;
  readonly changes: Change[] = [];
  readonly turns: Turn[] = [];
  readonly explanations: Explanation[] = [];
  readonly outcomes: Outcome[] = [];
  readonly counts = { demandedBytes: 0, refusedFiles: 0, refusedSeconds: 0, maxBacklog: 0 };

  constructor(
    world: World,
    client: WeirClient,
    plan: Pick<Cycle, "number" | "loadMs" | "timeoutMs">,
  ) {
    this.world = world;
    this.client = client;
    this.number = plan.number;
    this.loadMs = plan.loadMs;
    this.timeoutMs = plan.timeoutMs;
    this.store = new Store(world.bucket!);
  }

  /** The directory of the local UFS that is mounted at `/disk`. */
  get smallDisk(): string {
    return join(this.world.cluster.directory, "small-disk", "files");
  }

  /** Returns the first result of `look` that is good, or the last one after the timeout. */
  async until<T>(look: () => Promise<T>, isGood: (seen: T) => boolean): Promise<T> {
    const endMs = nowMs() + this.timeoutMs;
    for (;;) {
      const seen = await look();
      if (isGood(seen) || nowMs() > endMs) return seen;
      await sleep(1000);
    }
  }

  /** Waits until `ask` names the cause, and records its last answer. */
  async explain(subject: string, cause: RegExp, ask: () => Promise<string>): Promise<void> {
    const said = await this.until(ask, (answer) => cause.test(answer));
    this.explanations.push({ subject, cause, said });
  }

  /** Returns the problems that `weir status` shows, except those of a busy machine. */
  async problems(): Promise<string> {
    const all = await this.client.problems();
    return all
      .filter(({ kind }) => !/^(starved|frequentElections|slowRevalidation)/.test(kind))
      .map(({ kind, message, examples }) => `${kind}: ${message} ${examples[0]?.detail ?? ""}`)
      .join("\n");
  }

  /**
   * Starts `weir ARGS`. `output` returns what it has printed so far. `end` gives it the timeout from
   * then on, and returns its exit status, or undefined if it had to be killed.
   */
  weir(...args: string[]) {
    const words = [...programOf("cli"), ...args, "--config", this.world.cluster.configPath];
    const child = spawn(process.execPath, words, { stdio: ["ignore", "pipe", "pipe"] });
    let output = "";
    for (const stream of [child.stdout, child.stderr])
      stream.on("data", (chunk: Buffer) => (output += chunk.toString()));
    const exited = once(child, "close").then(([status]) => (status as number | null) ?? undefined);
    const end = () => {
      const timer = setTimeout(() => child.kill("SIGKILL"), this.timeoutMs);
      return exited.finally(() => clearTimeout(timer));
    };
    return { exited, end, output: () => output };
  }

  /**
   * Starts `weir fs persist --wait`. `end` records its outcome, with the files that `missing`
   * returned when it exited.
   */
  persist(path: string, missing: () => Promise<string[]>) {
    const command = this.weir("fs", "persist", "--wait", path);
    const lacking = command.exited.then(missing).catch((error: unknown) => [String(error)]);
    const end = async () => {
      const [subject, status] = [`persist --wait ${path}`, await command.end()];
      const output = command.output().slice(-300);
      this.outcomes.push({ subject, status, output, missing: await lacking });
    };
    return { end, output: command.output };
  }

  /** Runs programs.py during the load, and records its calls. @throws Error if one of its calls fails */
  async runPrograms(phase: "backlog" | "turns", directory: string): Promise<void> {
    const records: unknown[] = phase === "backlog" ? this.changes : this.turns;
    const script = join(import.meta.dirname, "programs.py");
    const args = [phase, String(this.loadMs / 1000), ...this.world.mountPoints.values(), directory];
    const child = spawn("python3", [script, ...args], { stdio: ["ignore", "pipe", "pipe"] });
    createInterface(child.stdout).on("line", (line) => records.push(JSON.parse(line)));
    const [errors] = await Promise.all([text(child.stderr), once(child, "close")]);
    if (child.exitCode !== 0) throw new Error(`A program failed: ${errors.slice(-600)}`);
  }
}
