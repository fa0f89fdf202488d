/** Runs workload.py. */
import { execFile } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

export const mib = 2 ** 20;
export const gib = 2 ** 30;

export interface Files {
  readonly paths: readonly string[];
  /** A multiple of 1 MiB. */
  readonly fileBytes: number;
  /** Whether the content is that of the synthetic bucket, and not that of `write`. */
  readonly isFromBucket?: boolean;
}

export interface Job extends Files {
  readonly action: "write" | "read" | "random";
  /** Checks two positions per MiB instead of every byte, which would slow down a fast read. */
  readonly checksEndsOnly?: boolean;
  /** Leaves the files in the kernel's page cache. By default they are dropped at the end. */
  readonly keepsPages?: boolean;
}

export interface Transfer {
  readonly seconds: number;
  readonly bytes: number;
}

/** Runs a job. The duration includes `open` and `fsync`. @throws Error if it reads wrong bytes */
export function runJob(job: Job): Promise<Transfer> {
  return runJobAndHold(job, (transfer) => Promise.resolve(transfer));
}

/** Like `runJob`, but closes the files only after `whileOpen`, whose result it returns. */
export async function runJobAndHold<T>(
  job: Job,
  whileOpen: (transfer: Transfer) => Promise<T>,
): Promise<T> {
  const args = [join(import.meta.dirname, "workload.py"), JSON.stringify(job)];
  const running = promisify(execFile)("python3", args, { timeout: 3_600_000 });
  const { stdin, stdout } = running.child;
  try {
    const reported = once(createInterface(stdout!), "line") as Promise<[string]>;
    await Promise.race([reported, running]);
    return await whileOpen(JSON.parse((await reported)[0]) as Transfer);
  } finally {
    stdin!.end();
    await running;
  }
}
