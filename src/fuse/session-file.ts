/**
 * Records a mount's session in a local file, so that the next mount at the same path can end the
 * session if this one is killed. Otherwise the dead mount's file locks would remain until the
 * session expires. They would block other programs, and SQLite can lose commits because it takes a
 * held lock to mean that its owner is alive.
 *
 * Invariant: a session is ended only if its process ran in this boot and PID namespace, where it
 * can be proved dead.
 */
import { createHash } from "node:crypto";
import {
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import type { SessionId } from "../lib/ids.ts";
import { identify, isAlive, type ProcessIdentity } from "../lib/os/process-identity.ts";

/**
 * Identifies a session. The client name is included because ids are unique only within a cluster.
 */
export interface NamedSession {
  readonly session: SessionId;
  readonly clientName: string;
}

interface SessionRecord extends NamedSession, ProcessIdentity {
  readonly processes: string;
}

/** Age at which a dead process's file is removed. Its session has long expired by then. */
const expiryMs = 24 * 60 * 60 * 1000;

export class SessionFile {
  readonly #directory: string;
  readonly #file: string;

  constructor(mountPoint: string, directory = defaultDirectory()) {
    this.#directory = directory;
    // Hashing gives a short, unique file name for any path.
    const digest = createHash("sha256").update(mountPoint).digest("hex");
    this.#file = join(directory, `${digest.slice(0, 32)}.session`);
  }

  /** Returns the session of a previous mount that died without cleaning up. */
  former(): NamedSession | undefined {
    return orphanAt(this.#file);
  }

  /** Replaces the recorded session. @throws Error if the file cannot be written */
  write(session: NamedSession): void {
    const record = { ...session, ...identify(process.pid), processes: pidNamespace() };
    mkdirSync(this.#directory, { recursive: true, mode: 0o700 });
    for (const name of readdirSync(this.#directory)) removeExpired(join(this.#directory, name));
    writeFileSync(this.#file, JSON.stringify(record), { mode: 0o600 });
  }

  remove(): void {
    rmSync(this.#file, { force: true });
  }
}

/**
 * Reads a session file. Returns its contents only if the process that wrote it has died, and ran in
 * this boot and PID namespace.
 */
function orphanAt(path: string): SessionRecord | undefined {
  try {
    const record = JSON.parse(readFileSync(path, "utf8")) as SessionRecord;
    const own = identify(process.pid);
    const wasHere = record.bootId === own?.bootId && record.processes === pidNamespace();
    return wasHere && !isAlive(record) ? record : undefined;
  } catch {
    return undefined;
  }
}

function removeExpired(path: string): void {
  const writtenMs = statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Date.now();
  if (Date.now() - writtenMs > expiryMs && orphanAt(path) !== undefined) {
    rmSync(path, { force: true });
  }
}

/** Returns the id of this process's PID namespace. */
function pidNamespace(): string {
  return readlinkSync("/proc/self/ns/pid");
}

/** Returns a directory that only the current user can write to. */
function defaultDirectory(): string {
  if (process.geteuid?.() === 0) return "/run/weir";
  const own = process.env["XDG_RUNTIME_DIR"] ?? join(homedir(), ".local/state");
  return join(own, "weir");
}
