/** Programs that load a model again and again, as the guide to models says. */
import assert from "node:assert/strict";
import { spawn, type SpawnOptions } from "node:child_process";
import { createInterface } from "node:readline";
import { eventually } from "./eventually.ts";

/** Prints the labels of each load's files. */
const reader = `
import glob, json, mmap, os, sys, time
while True:
    top, labels = os.path.realpath(sys.argv[1] + "/.weir-generations/current"), set()
    with open(f"{top}/index.json") as index:
        shards = json.load(index)
    assert sorted(glob.glob("weights/*", root_dir=top)) == shards
    for name in ["config", *shards]:
        with open(f"{top}/{name}") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
            labels.update(data[:].decode().split())
        time.sleep(0.02)
    with open(f"{top}/tokenizer") as file:
        assert file.read() == "the same"
    print(*sorted(labels), flush=True)
`;

/** Returns the files of a version. All but the tokenizer consist of its label. */
export function modelOf(label: string, shardCount: number): Record<string, string> {
  const shards = Array.from({ length: shardCount }, (_, i) => `weights/${i}`);
  const weights = shards.map((name, i) => [name, label.padEnd(102).repeat(3000 + i)] as const);
  return { config: label, "index.json": JSON.stringify(shards), ...Object.fromEntries(weights) };
}

export const tokenizer = { tokenizer: "the same" };

export interface ReaderPlace {
  /** The model's directory in a FUSE mount. */
  readonly path: string;
  /** A command that runs the reader on its host. */
  readonly prefix?: readonly string[];
}

export class ModelReaders implements Disposable {
  readonly #readers;

  constructor(places: readonly ReaderPlace[], options: Pick<SpawnOptions, "uid" | "gid"> = {}) {
    this.#readers = places.map(({ path, prefix = [] }) => {
      const [command, ...args] = [...prefix, "/usr/bin/python3", "-c", reader, path];
      const child = spawn(command, args, {
        ...options,
        cwd: "/",
        stdio: ["ignore", "pipe", "inherit"],
      });
      const loads: string[] = [];
      createInterface(child.stdout).on("line", (line) => loads.push(line));
      return { child, loads };
    });
  }

  async untilServed(label: string): Promise<void> {
    const has = () =>
      this.#readers.every(({ child, loads }) => child.exitCode !== null || loads.at(-1) === label);
    await eventually(`the ${label} model on all hosts`, has, 60_000);
    for (const { child } of this.#readers) assert.equal(child.exitCode, null);
  }

  /** Asserts that each reader has loaded these versions in turn, and never a mix. */
  assertServed(labels: readonly string[]): void {
    for (const { loads } of this.#readers) {
      const changes = loads.filter((label, i) => label !== loads[i - 1]);
      assert.deepEqual(changes, labels);
    }
  }

  [Symbol.dispose](): void {
    for (const { child } of this.#readers) child.kill();
  }
}
