/**
 * Reports a lack of space for a job's files, with the directory and the size.
 *
 * The error's code tells the leader what to do. `NoSpace` means that other jobs hold the space, so the
 * job waits. `NotSupported` means that this worker cannot run it, so it is tried on others, and then fails.
 */
import { readdir, statfs } from "node:fs/promises";
import { dirname } from "node:path";
import { bytesText } from "../../lib/bytes-text.ts";
import { WeirError } from "../../lib/errors.ts";
import type { OutputSink } from "../../lineage/runner.ts";
import type { ScratchSweeper } from "./scratch-sweeper.ts";

export class ScratchSpace {
  readonly #root: string;
  readonly #sweeper: Pick<ScratchSweeper, "sweep">;
  #neededBytes = 0;

  /** @param root The attempt's directory, which must exist */
  constructor(root: string, sweeper: Pick<ScratchSweeper, "sweep">) {
    this.#root = root;
    this.#sweeper = sweeper;
  }

  /** @throws WeirError `NoSpace` or `NotSupported` unless this many bytes are free */
  async require(bytes: number): Promise<void> {
    this.#neededBytes = bytes;
    if (bytes <= (await this.#disk()).freeBytes) return;
    await this.#sweeper.sweep();
    if (bytes > (await this.#disk()).freeBytes) throw await this.#lack();
  }

  /** Rethrows an error of staging, and explains it if the disk is full. */
  async rethrow(error: unknown): Promise<never> {
    const { code } = error as NodeJS.ErrnoException;
    throw code === "ENOSPC" || code === "EDQUOT" ? await this.#lack(error) : error;
  }

  /** Explains a failure in the job's log, because not every program reports a failed write. */
  async noteIfFull(log: OutputSink | undefined): Promise<void> {
    const disk = await this.#disk().catch(() => undefined);
    if (disk === undefined || (disk.hasInodes && disk.freeBytes >= 1024 ** 2)) return;
    log?.write("stderr", Buffer.from("weir: the disk of the worker's scratch directory is full\n"));
  }

  async #disk() {
    const { bavail, blocks, bsize, files, ffree } = await statfs(this.#root);
    // Some network file systems report no size at all.
    const bytesOf = (count: number) => (blocks === 0 ? Infinity : count * bsize);
    const hasInodes = files === 0 || ffree > 0;
    return { freeBytes: bytesOf(bavail), totalBytes: bytesOf(blocks), hasInodes };
  }

  async #lack(cause?: unknown): Promise<WeirError> {
    const [directory, { freeBytes, totalBytes }] = [dirname(this.#root), await this.#disk()];
    const mayWait = this.#neededBytes <= totalBytes && (await readdir(directory)).length > 1;
    const size = this.#neededBytes === 0 ? "" : ` of ${bytesText(this.#neededBytes)}`;
    const state = cause === undefined ? `has only ${bytesText(freeBytes)} free` : "is full";
    const hint = "free space there, or set worker.scratchDir to a larger disk";
    return new WeirError(
      mayWait ? "NoSpace" : "NotSupported",
      `Cannot stage the job's files${size}: the scratch directory "${directory}" ${state}; ${hint}`,
      { cause },
    );
  }
}
