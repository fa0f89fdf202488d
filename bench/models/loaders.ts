/** Runs the jobs of loaders.py, on one model. */
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";

export const loaderNames = [
  "safetensors",
  "transformers",
  "ranks",
  "runai",
  "fastsafetensors",
  "dcp",
];

interface Outcome {
  readonly seconds: number;
  readonly checksum?: number;
  /** The share of the machine's CPU time that was used during a load. */
  readonly busyShare: number;
}

export class Loaders implements AsyncDisposable {
  readonly #python = spawn(pythonPath(), [join(import.meta.dirname, "loaders.py")], {
    stdio: ["pipe", "pipe", "inherit"],
    env: { ...process.env, HF_HUB_OFFLINE: "1" },
  });
  readonly #closed = once(this.#python, "close");
  readonly #lines = createInterface(this.#python.stdout)[Symbol.asyncIterator]();
  readonly #sizeMib: number;
  #checksum: number | undefined;

  constructor(sizeMib: number) {
    this.#sizeMib = sizeMib;
  }

  /** Writes the model as safetensors shards, and as a distributed checkpoint. */
  async write(directory: string): Promise<void> {
    this.#checksum = (await this.#run("write", directory)).checksum;
  }

  /** Returns the seconds of a load. @throws Error if it has read other bytes than `write` wrote */
  async load(loader: string, directory: string): Promise<number> {
    return (await this.measure(loader, directory)).seconds;
  }

  /** Like `load`, with all of its outcome. */
  async measure(loader: string, directory: string): Promise<Outcome> {
    const outcome = await this.#run("load", loader, directory);
    assert.equal(outcome.checksum, this.#checksum, `${loader} has loaded wrong weights`);
    return outcome;
  }

  async save(writer: "dcp" | "plain", directory: string): Promise<number> {
    return (await this.#run("save", writer, directory)).seconds;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#python.stdin.end();
    await this.#closed;
  }

  async #run(...job: string[]): Promise<Outcome> {
    this.#python.stdin.write(`${JSON.stringify([...job, this.#sizeMib])}\n`);
    const line = await this.#lines.next();
    if (line.done === true) throw new Error(`${job.join(" ")} failed (above)`);
    return JSON.parse(line.value) as Outcome;
  }
}

function pythonPath(): string {
  const requirements = join(import.meta.dirname, "requirements.txt");
  const args = [
    "scripts/venv.sh",
    "bench-models",
    requirements,
    "--no-compile",
    "--only-binary=:all:",
  ];
  const venv = execFileSync("sh", args, { stdio: ["ignore", "pipe", "inherit"], encoding: "utf8" });
  return join(venv.trim(), "bin/python");
}
