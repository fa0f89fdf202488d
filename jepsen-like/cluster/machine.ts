/** What masters and workers take for their machines: clocks that can be wrong, and disks that can be slow or write wrongly (machine.c). */
import { openSync, writeSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { join } from "node:path";
import { compile, run } from "./command.ts";

const source = fileURLToPath(new URL("machine.c", import.meta.url));

/** What is wrong with a machine; each is 0 on a good one. */
export interface Illness {
  /** Of the wall clock. */
  readonly clockOffsetMs: number;
  /** What each sync takes longer, and each write to a file that is open for synchronous ones. */
  readonly syncDelayMs: number;
  /** How much faster all clocks run, in millionths; slower when negative. */
  readonly driftPpm: number;
  /** The first write of a process to a snapshot that comes in goes wrong: if odd, this bit of it flips; else its end is left out. */
  readonly snapshotDamage: number;
}

export class Machine {
  readonly #path: string;
  readonly #file: number;
  readonly #library: string;
  #illness: Illness = { clockOffsetMs: 0, syncDelayMs: 0, driftPpm: 0, snapshotDamage: 0 };
  /** Since when the drift is as it is, and what the clocks had gained by then. They never go back. */
  #drift = { sinceNs: process.hrtime.bigint(), gainedNs: 0n };
  #writes = 0;

  private constructor(library: string, path: string) {
    this.#library = library;
    this.#path = path;
    this.#file = openSync(path, "w");
    this.set({});
  }

  /**
   * One for each name, with its state below `directory`.
   * @throws Error with the cure where there is no compiler, or a process does not believe in its machine
   */
  static async createAll(
    directory: string,
    names: readonly string[],
  ): Promise<ReadonlyMap<string, Machine>> {
    const library = join(directory, "machine.so");
    await compile(source, ["-shared", "-fPIC", "-o", library]);
    await new Machine(library, join(directory, "probe.machine")).#probe(join(directory, "probe"));
    return new Map(
      names.map((name) => [name, new Machine(library, join(directory, `${name}.machine`))]),
    );
  }

  /** What the command line of a process begins with that is to run on it. */
  get command(): readonly string[] {
    return ["env", `LD_PRELOAD=${this.#library}`, `WEIR_JEPSEN_MACHINE=${this.#path}`];
  }

  /** Holds at once, for processes that run. */
  set(change: Partial<Illness>): void {
    const nowNs = process.hrtime.bigint();
    const { sinceNs, gainedNs } = this.#drift;
    const lateNs = ((nowNs - sinceNs) * BigInt(this.#illness.driftPpm)) / 1_000_000n;
    this.#drift = { sinceNs: nowNs, gainedNs: gainedNs + lateNs };
    this.#illness = { ...this.#illness, ...change };
    const { clockOffsetMs, syncDelayMs, driftPpm, snapshotDamage } = this.#illness;
    const state = [clockOffsetMs, syncDelayMs, snapshotDamage, driftPpm].map(BigInt);
    const words = BigInt64Array.of(...state, nowNs, this.#drift.gainedNs);
    // Whoever looks meanwhile still sees the other state.
    const place = this.#writes++ % 2;
    writeSync(this.#file, words, 0, words.byteLength, 8 + place * words.byteLength);
    writeSync(this.#file, BigInt64Array.of(BigInt(place)), 0, 8, 0);
  }

  async #probe(path: string): Promise<void> {
    const [clockOffsetMs, syncDelayMs] = [-1e9, 50];
    this.set({ clockOffsetMs, syncDelayMs });
    const program = `
      const { openSync, writeSync, constants: { O_CREAT, O_DSYNC, O_WRONLY } } = require("node:fs");
      const file = openSync(process.argv[1], O_CREAT | O_DSYNC | O_WRONLY);
      const beganMs = performance.now();
      writeSync(file, "probe", 0);
      console.log(Date.now(), performance.now() - beganMs);`;
    const said = await run([...this.command, process.execPath, "-e", program, path]);
    const [now, tookMs] = said.split(" ").map(Number);
    if (now! > Date.now() + clockOffsetMs / 2) throw new Error("clocks cannot be put wrong");
    if (tookMs! < syncDelayMs) throw new Error("disks cannot be made slow");
  }
}
