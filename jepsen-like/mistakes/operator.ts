/** The actions that mistakes and their repairs consist of. A failed check throws. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { appendFile, mkdir, rename, rm } from "node:fs/promises";
import { join } from "node:path";
import type { Random } from "../../src/lib/clock.ts";
import { eventually } from "../../test/support/eventually.ts";
import { type ControlledProcess, programOf } from "../../test/support/local-cluster.ts";
import { run } from "../cluster/command.ts";
import { wipe } from "../faults/files.ts";
import { comesUp, longestStartMs, needRunning, startAgain } from "../faults/processes.ts";
import { randomOf } from "../nemesis.ts";
import type { World } from "../world.ts";
import { ClientHandle } from "./client-handle.ts";
import { FoundRecords } from "./content.ts";
import type { Load } from "./load.ts";

/** A host with no process of its own. */
export const spareHost = "spare";

export class Operator {
  readonly world: World;
  readonly load: Load;
  readonly clients: readonly ClientHandle[];
  readonly random: Random;
  readonly masters: readonly ControlledProcess[];
  readonly workers: readonly ControlledProcess[];
  /** The directories of all workers, also of those that a mistake adds. */
  readonly disks: Set<string>;
  /** Everything that a mistake has started. */
  readonly #extras: { kill(): unknown }[] = [];
  #serial = 0;

  constructor(world: World, load: Load, clients: readonly ClientHandle[]) {
    this.world = world;
    this.load = load;
    this.clients = clients;
    this.random = randomOf(world.options.seed, 100);
    this.masters = world.cluster.masters;
    this.workers = world.cluster.workers;
    this.disks = new Set(this.workers.map((worker) => this.directoryOf(worker)));
  }

  directoryOf({ name }: { readonly name: string }): string {
    return join(this.world.cluster.directory, name);
  }

  /** Returns an unused path in the run's directory. */
  newPath(prefix: string): string {
    return this.directoryOf({ name: `${prefix}-${this.#serial++}` });
  }

  /** Runs a `weir` command, and returns its standard output. @throws Error if it fails */
  async weir(...args: string[]): Promise<string> {
    const { configPath, directory } = this.world.cluster;
    // The clients' short timeout is not meant for the operator.
    const timeout = { WEIR_CLIENT_OPERATION_TIMEOUT_MS: "30000" };
    const env = { ...process.env, ...timeout, WEIR_CONFIG: configPath };
    const [error, stdout, stderr] = await new Promise<[Error | null, string, string]>((resolve) => {
      const words = [...programOf("cli"), ...args];
      execFile(process.execPath, words, { env, timeout: longestStartMs }, (...all) => resolve(all));
    });
    await appendFile(join(directory, "cli.log"), `$ weir ${args.join(" ")}\n${stdout}${stderr}\n`);
    assert(error === null, `"weir ${args.join(" ")}" failed: ${stderr.trim()}`);
    return stdout;
  }

  /** Repeats a command until it succeeds, because the processes it needs may still be starting. */
  async insist(...args: string[]): Promise<void> {
    const succeeds = () => this.weir(...args).then(() => true);
    await eventually(`"weir ${args.join(" ")}" to succeed`, succeeds, longestStartMs);
  }

  /** Returns the path of a new backup. */
  async backUp(): Promise<string> {
    const name = this.newPath("backup");
    await this.load.record({ kind: "save", name }, () => this.insist("backup", "create", name));
    return name;
  }

  /** Follows docs/operations/backup-and-recovery.md, but leaves workers, mounts and the gateway running. */
  async restore(backup: string): Promise<void> {
    const [first, ...others] = this.masters;
    await this.rewind(backup, async () => {
      const target = ["--name", first!.name, "--data-dir", this.directoryOf(first!)];
      await this.weir("backup", "restore", backup, "--keep-tokens", ...target);
    });
    await first!.ready(longestStartMs);
    for (const { name } of others) await this.insist("cluster", "add", name, "--wait");
    // Programs that use the SDK must be restarted, but an operator may forget that for a while.
    await this.load.probe();
    for (const client of this.clients) await client.perform({ kind: "reconnect" });
  }

  /** Kills all masters, empties their directories, lets `fill` put a saved state there, and starts them. */
  async rewind(name: string | undefined, fill?: () => Promise<unknown>): Promise<void> {
    await this.kill(this.masters);
    await this.load.record({ kind: "rewind", name }, async () => {
      for (const master of this.masters) await wipe(this.directoryOf(master));
      await fill?.();
    });
    for (const master of this.masters) master.start();
  }

  /** Follows docs/operations/backup-and-recovery.md for a master that has lost its data. */
  async replace(master: ControlledProcess): Promise<void> {
    await master.kill();
    await wipe(this.directoryOf(master));
    master.start();
    await this.insist("cluster", "replace", master.name, "--wait");
  }

  /** Copies the directories of running processes at one instant, as a snapshot of their disks would. */
  async snapshot(owners: readonly ControlledProcess[]): Promise<string> {
    const copy = this.newPath("snapshot");
    await mkdir(copy);
    for (const owner of owners) owner.pause();
    try {
      const sources = owners.map((owner) => this.directoryOf(owner));
      // A call that was in flight at the pause may still remove a file.
      const copies = () => run(["cp", "-a", "--sparse=always", ...sources, copy]).then(() => true);
      await eventually("a copy of the directories", copies);
    } finally {
      for (const owner of owners) owner.resume();
    }
    return copy;
  }

  /** Takes a snapshot of all masters, and returns a function that starts them on it. */
  async saveMasters(): Promise<() => Promise<void>> {
    const { masters } = this;
    const name = this.newPath("state");
    let snapshot = "";
    await this.load.record({ kind: "save", name }, async () => {
      snapshot = await this.snapshot(masters);
    });
    return () =>
      this.rewind(name, () => Promise.all(masters.map((each) => this.putBack(each, snapshot))));
  }

  /** Replaces the directory of a stopped process with its copy in a snapshot. */
  async putBack(owner: ControlledProcess, snapshot: string): Promise<void> {
    await rm(this.directoryOf(owner), { recursive: true });
    await rename(join(snapshot, owner.name), this.directoryOf(owner));
  }

  async kill(victims: readonly ControlledProcess[]): Promise<void> {
    victims.forEach(needRunning);
    await Promise.all(victims.map((victim) => victim.kill()));
  }

  async start(stopped: readonly ControlledProcess[]): Promise<void> {
    await Promise.all(stopped.map(startAgain));
  }

  /** Starts a process that may refuse to run, and returns whether it runs. A refusal must say why. */
  async tryStart(started: ControlledProcess): Promise<boolean> {
    this.adopt(started).start();
    if (await comesUp(started)) return true;
    const lines = (await started.log()).trim().split("\n");
    const isClear = lines.some((line) => /^(\S+: )?Cannot /.test(line));
    const hasCrashed = lines.some((line) => /^\s+at /.test(line));
    assert(
      (await started.gone()) !== 0 && isClear && !hasCrashed,
      `${started.name} exited without a clear error: ${lines.at(-1)}`,
    );
    return false;
  }

  /** Starts a client that has never seen a master. It has no mount. */
  async newClient(): Promise<ClientHandle> {
    return this.adopt(await ClientHandle.start(this.world, this.clients.length, spareHost));
  }

  /** Has a process killed at the end of the run. */
  adopt<Of extends { kill(): unknown }>(extra: Of): Of {
    this.#extras.push(extra);
    return extra;
  }

  /** Records which data the workers' disks and the UFS have. */
  async search(after?: "erasure" | "discard"): Promise<void> {
    await this.load.record({ kind: "search", ...(after && { after }) }, async () => {
      const found = new FoundRecords();
      // Data that moves to another tier or worker meanwhile can escape one pass.
      for (let pass = 0; pass < 2; pass++) {
        for (const disk of [...this.disks, this.directoryOf({ name: "root" })]) {
          addFiles(disk, found);
        }
      }
      return { sizes: found.sizes() };
    });
  }

  /** Runs `act`, which may delete data by hand. Weir is not blamed for exactly that data. */
  async erase(act: () => Promise<unknown>): Promise<void> {
    await this.search();
    await act();
    await this.search("erasure");
  }

  /** Checks that the cluster serves its files and accepts new ones. */
  async checkService(): Promise<void> {
    await this.load.work();
    await this.load.readFiles({ isRepaired: true });
  }

  async close(): Promise<void> {
    for (const extra of this.#extras) await extra.kill();
  }
}

/** Synchronous, which is many times faster for small files. Skips those that vanish meanwhile. */
function addFiles(directory: string, found: FoundRecords): void {
  for (const entry of unlessGone(() => readdirSync(directory, { withFileTypes: true })) ?? []) {
    const path = join(directory, entry.name);
    if (entry.isDirectory()) addFiles(path, found);
    else if (entry.isFile()) unlessGone(() => found.add(readFileSync(path)));
  }
}

function unlessGone<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw error;
  }
}
