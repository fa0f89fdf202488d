/**
 * The files by which a worker and the node that runs its job talk, in a directory that both see:
 *
 *     job.sh   what the node runs (node-script.ts)
 *     lease    a number that the worker counts up; when it stands still or is gone, the node ends the job
 *     pulse    a number that the node counts up
 *     report   a line for each event: `begun`; `late`, `abandoned` or `status N`, of which the first counts; `ended`
 *     stdout   the end of standard output, unless that is an output of the job
 *     stderr   the end of standard error
 *
 * Invariants
 * 1. The directory is the worker's: a job with a user of its own can put no link in the place of a file. Little of each is read.
 * 2. All files are there from the start, and are opened for each look. NFS remembers for long that a file is missing, but shows who
 *    opens one what was written before it was closed.
 */
import { chmod, mkdir, open, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createFor } from "../attempt-steps.ts";
import type { JobUser } from "../confinement.ts";
import { tailBytes } from "./node-script.ts";

export interface NodeReport {
  /** How often the job has begun. */
  readonly runCount: number;
  /** Its status, or which guard has ended it. */
  readonly end: number | "late" | "abandoned" | undefined;
  /** Nothing of it is left, and its streams are written. */
  readonly isOver: boolean;
  /** Changes while the job runs. */
  readonly pulse: string;
}

export class Mailbox {
  readonly scriptPath: string;
  readonly #directory: string;
  #renewalCount = 0;

  private constructor(directory: string) {
    this.#directory = directory;
    this.scriptPath = join(directory, "job.sh");
  }

  /** `directory` must not be there yet; `user` is that of the job, if it has one of its own. */
  static async make(
    directory: string,
    { script, user }: { readonly script: string; readonly user: JobUser | undefined },
  ): Promise<Mailbox> {
    await mkdir(directory);
    await chmod(directory, 0o711);
    const files = { "job.sh": script, lease: "0\n", pulse: "", report: "", stdout: "", stderr: "" };
    for (const [name, content] of Object.entries(files)) {
      const file = await createFor(user, join(directory, name));
      await file.writeFile(content).finally(() => file.close());
    }
    return new Mailbox(directory);
  }

  /** Brings back no lease that was revoked. Never fails: the next renewal may work, and else the job ends. */
  async renewLease(): Promise<void> {
    const path = join(this.#directory, "lease");
    await writeFile(path, `${++this.#renewalCount}\n`, { flag: "r+" }).catch(() => undefined);
  }

  /** Has the job end within a beat, or not begin. Never fails: a lease that stays runs out. */
  revokeLease(): Promise<void> {
    return rm(join(this.#directory, "lease"), { force: true }).catch(() => undefined);
  }

  async report(): Promise<NodeReport> {
    const text = await this.#read("report");
    const lines = text.split("\n");
    const [, guard, status] = /^(?:(late|abandoned)|status (\d{1,3}))$/m.exec(text) ?? [];
    return {
      runCount: lines.filter((line) => line === "begun").length,
      end: status === undefined ? (guard as NodeReport["end"]) : Number(status),
      isOver: lines.includes("ended"),
      pulse: await this.#read("pulse"),
    };
  }

  tailOf(stream: "stdout" | "stderr"): Promise<string> {
    return this.#read(stream);
  }

  async #read(name: string): Promise<string> {
    const file = await open(join(this.#directory, name));
    const buffer = Buffer.allocUnsafe(tailBytes);
    const { bytesRead } = await file.read({ buffer }).finally(() => file.close());
    return buffer.toString("utf8", 0, bytesRead);
  }
}
