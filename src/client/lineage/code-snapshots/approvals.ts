/**
 * Keeps a local allowlist of the paths that this OS account has uploaded as job code. The paths in
 * a recorded job cannot be trusted: anyone with the user's token could record a job that names
 * private local files.
 *
 * Each working directory has a file of NUL-terminated entries, which the Python package shares.
 */
import { createHash } from "node:crypto";
import { appendFile, mkdir, readFile } from "node:fs/promises";
import { homedir } from "node:os";
import { dirname, join } from "node:path";

/** A file or tree that may be uploaded, or a directory in which imports may be looked up. */
export type Approval = `${"code" | "imports"} ${string}`;

export async function approvalsIn(directory: string): Promise<Set<Approval>> {
  const entries = await readFile(fileOf(directory), "utf8").catch(() => "");
  return new Set(entries.split("\0").slice(0, -1) as Approval[]);
}

export async function approve(directory: string, approvals: readonly Approval[]): Promise<void> {
  try {
    const known = await approvalsIn(directory);
    const added = approvals.filter((each) => !known.has(each));
    if (added.length === 0) return;
    await mkdir(dirname(fileOf(directory)), { recursive: true, mode: 0o700 });
    await appendFile(fileOf(directory), `${added.join("\0")}\0`);
  } catch {
    // Ignore the error, so that an account without a writable home directory can still record jobs.
    // `weir repro` will then refuse to upload edits to their code.
  }
}

function fileOf(directory: string): string {
  const state = process.env["XDG_STATE_HOME"] ?? "";
  const name = createHash("sha256").update(directory).digest("hex");
  return join(state.startsWith("/") ? state : join(homedir(), ".local/state"), "weir/code", name);
}
