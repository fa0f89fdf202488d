/** Simulates clock errors, slow disks and corrupt writes for a process (machine.c). */
import { openSync, writeSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { join } from "node:path";
import { compile, run } from "./command.ts";

const source = fileURLToPath(new URL("machine.c", import.meta.url));

/** A machine's fault settings. All are 0 when it is healthy. */
export interface Illness {
  /** Offset of the wall clock. */
  readonly clockOffsetMs: number;
  /** Delay added to each sync and each synchronous write. */
  readonly syncDelayMs: number;
  /** How much faster all clocks run, in millionths; slower when negative. */
  readonly driftPpm: number;
  /**
   * Corrupts a process's first write to an incoming snapshot. An odd value flips that bit, and an
   * even value truncates the write.
   */
  readonly snapshotDamage: number;
}

export class Machine {
  readonly #path: string;
  readonly #file: number;
  readonly #library: string;
  #illness: Illness = { clockOffsetMs: 0, syncDelayMs: 0, driftPpm: 0, snapshotDamage: 0 };
  /** Start of the current drift, and the gain until then. Keeps the clocks monotonic. */
  #drift = { sinceNs: process.hrtime.bigint(), gainedNs: 0n };
  #writes = 0;

  private constructor(library: string, path: string) {
    this.#library = library;
    this.#path = path;
    this.#file = openSync(path, "w");
    this.set({});
  }

  /**
   * Creates one machine per name, with its state under `directory`.
   * @throws Error if there is no compiler or the preloaded library has no effect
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

  /** The command prefix that runs a process on this machine. */
  get command(): readonly string[] {
    return ["env", `LD_PRELOAD=${this.#library}`, `WEIR_JEPSEN_MACHINE=${this.#path}`];
  }

  /** Changes the fault settings, with immediate effect on running processes. */
  set(change: Partial<Illness>): void {
    const nowNs = process.hrtime.bigint();
    const { sinceNs, gainedNs } = this.#drift;
    const lateNs = ((nowNs - sinceNs) * BigInt(this.#illness.driftPpm)) / 1_000_000n;
    this.#drift = { sinceNs: nowNs, gainedNs: gainedNs + lateNs };
    this.#illness = { ...this.#illness, ...change };
    const { clockOffsetMs, syncDelayMs, driftPpm, snapshotDamage } = this.#illness;
    const state = [clockOffsetMs, syncDelayMs, snapshotDamage, driftPpm].map(BigInt);
    const words = BigInt64Array.of(...state, nowNs, this.#drift.gainedNs);
    // Double buffering: concurrent readers still see the previous state.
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
    if (now! > Date.now() + clockOffsetMs / 2) throw new Error("cannot skew clocks");
    if (tookMs! < syncDelayMs) throw new Error("cannot slow down disks");
  }
}
