/** Starts the file systems that `everyday` compares, and runs the workload on them. */
import { execFile, execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { ControlledProcess, programOf } from "../../test/support/local-cluster.ts";
import { onInterruption } from "../interruption.ts";

const run = promisify(execFile);
const sibling = (name: string) => fileURLToPath(new URL(name, import.meta.url));

type Environment = Readonly<Record<string, string>>;

export interface System {
  readonly mountPoint: string;
  start(): Promise<unknown>;
  /** Replaces the mount, which empties the caches of the client and of the kernel. */
  remount(): Promise<unknown>;
  /** Waits for background work, so that it does not slow down the next measurement. */
  settle(): Promise<void>;
  /** Ends all processes and deletes the data. Synchronous, so that a signal handler can call it. */
  destroy(): void;
}

/** Starts a system for `use`, and destroys it afterwards or on an interruption. */
export async function using<S extends Pick<System, "start" | "destroy">, T>(
  system: S,
  use: (system: S) => Promise<T>,
): Promise<T> {
  const removeHandlers = onInterruption(() => system.destroy());
  let result: T;
  try {
    await system.start();
    result = await use(system);
  } catch (error) {
    // A system that has not started cannot be stopped either, and that error would hide the cause.
    try {
      system.destroy();
    } catch {}
    throw error;
  } finally {
    removeHandlers();
  }
  system.destroy();
  return result;
}

/** One line of the workload's output. `cpuMs` is the whole machine's CPU time per file or MiB. */
export interface Sample {
  readonly figure: string;
  readonly value: number;
  readonly unit: string;
  readonly cpuMs: number;
}

/** Runs one step of workload.py in `directory`. */
export async function runWorkload(
  step: "dataset" | "epoch" | "create" | "large" | "read",
  directory: string,
  environment: Environment = {},
): Promise<Sample[]> {
  const options = { env: { ...process.env, ...environment }, timeout: 3_600_000 };
  const { stdout } = await run("python3", [sibling("workload.py"), step, directory], options);
  // A whole run takes many minutes, so show each round as it ends.
  process.stderr.write(`${step} ${directory}\n${stdout}`);
  return stdout.split("\n").flatMap((line) => (line === "" ? [] : (JSON.parse(line) as Sample)));
}

/** The cluster of `weir start`, with a mount that can be replaced. */
export class Weir implements System {
  readonly mountPoint: string;
  readonly mount: ControlledProcess;
  readonly #options: { cwd: string; env: NodeJS.ProcessEnv };
  readonly #cli: readonly string[];

  /** `installed` is the directory of another build. */
  constructor(home: string, mountEnvironment: Environment = {}, installed?: string) {
    this.#cli = programOf("cli", installed);
    const configPath = join(home, ".weir/weir.yaml");
    this.mountPoint = join(home, "bench-mnt");
    this.#options = { cwd: home, env: { ...process.env, WEIR_CONFIG: undefined } };
    this.mount = new ControlledProcess({
      name: "fuse",
      command: process.execPath,
      args: [...programOf("fuse", installed), "--config", configPath, "--mount", this.mountPoint],
      isSupervisor: true,
      logPath: join(home, "fuse.log"),
      environment: mountEnvironment,
    });
  }

  /** Runs `weir ARGS` and returns its output. */
  async command(...args: string[]): Promise<string> {
    return (await run(process.execPath, [...this.#cli, ...args], this.#options)).stdout;
  }

  async start(): Promise<void> {
    mkdirSync(this.mountPoint, { recursive: true });
    await this.command("start", "--detach", "--no-fuse", "--ports", "auto");
    await this.remount();
  }

  async remount(): Promise<void> {
    await this.mount.stop();
    this.mount.start();
    await this.mount.ready();
  }

  async settle(): Promise<void> {
    await this.command("fs", "persist", "--wait", "/");
  }

  destroy(): void {
    const weir = (...args: string[]) =>
      execFileSync(process.execPath, [...this.#cli, ...args], this.#options);
    try {
      if (this.mount.running) weir("fuse", "unmount", this.mountPoint);
    } finally {
      weir("stop");
      weir("destroy", "--yes");
    }
  }
}

export function seaweedFs(directory: string): System {
  const argsOf = (verb: string) => [sibling("seaweedfs.sh"), verb, directory];
  return {
    mountPoint: join(directory, "mnt"),
    start: () => run("bash", argsOf("start")),
    remount: () => run("bash", argsOf("remount")),
    settle: () => Promise.resolve(),
    destroy: () => void execFileSync("bash", argsOf("stop")),
  };
}
