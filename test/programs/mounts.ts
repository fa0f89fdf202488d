/** Mounts a cluster and runs test programs on the mounts. */
import assert from "node:assert/strict";
import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import type { ControlledProcess, LocalCluster } from "../support/local-cluster.ts";
import type { Place, Program, Transport } from "./program.ts";

/** Returns an unstarted mount process, whose mount point is named after the transport. */
export function mountBy(transport: Transport, cluster: LocalCluster): ControlledProcess {
  const args = ["--mount", join(cluster.directory, transport)];
  return cluster.process(transport, "fuse", args, { WEIR_FUSE_TRANSPORT: transport });
}

/** Run settings that are the same in every directory. */
export type Effort = Pick<Place, "seconds" | "seed" | "isShort">;

export interface Outcome {
  readonly text: string;
  readonly seconds: number;
}

/** Runs programs on a mount and on local disk. Local results are cached. */
export class Trial {
  readonly #directory: string;
  readonly #effort: Effort;
  readonly #onDisk = new Map<string, Promise<Outcome>>();

  /** `directory` is the cluster's directory. */
  constructor(directory: string, effort: Effort) {
    this.#directory = directory;
    this.#effort = effort;
  }

  /**
   * Returns a program's result on a mount and, if compared, on local disk.
   * @throws Error if the program fails or the results differ
   */
  async run(
    name: string,
    program: Program,
    mount: { readonly transport: Transport; readonly process: ControlledProcess },
  ): Promise<{ readonly mounted: Outcome; readonly onDisk: Outcome | undefined }> {
    const { transport, process } = mount;
    let onDisk: Outcome | undefined;
    if (program.isCompared) {
      let running = this.#onDisk.get(name);
      if (running === undefined) {
        const restart = () => Promise.resolve();
        running = this.#at("disk", name, program, { transport: "none", restart });
        this.#onDisk.set(name, running);
      }
      onDisk = await running;
    }
    const restart = async () => {
      await process.kill();
      process.start();
      await process.ready();
    };
    const mounted = await this.#at(transport, name, program, { transport, restart });
    if (onDisk !== undefined) assert.equal(mounted.text, onDisk.text);
    return { mounted, onDisk };
  }

  async #at(
    where: string,
    name: string,
    program: Program,
    how: Pick<Place, "transport" | "restart">,
  ): Promise<Outcome> {
    // All mounts show the same tree.
    const directory = join(this.#directory, where, `${name}-${where}`);
    const beside = join(this.#directory, "beside", `${name}-${where}`);
    for (const each of [directory, beside]) await mkdir(each, { recursive: true });
    const startedMs = performance.now();
    const text = await program.run({ directory, beside, ...how, ...this.#effort });
    const seconds = (performance.now() - startedMs) / 1000;
    for (const each of [directory, beside]) await rm(each, { recursive: true });
    return { text, seconds };
  }
}
