/**
 * The session of a mount, noted on this machine. It outlives a process that is killed, and with it the locks of programs that are gone:
 * others would wait for them until it expires, and sqlite takes their owners for alive and loses what they had committed. So who
 * mounts at the same place ends the session of before, and nobody sees the new mount earlier.
 *
 * Invariant: a session is ended only for a process that ran here, since this boot and among the processes that are seen here.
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

/** A session, and the name that its client gave it: another cluster may have one of the same number. */
export interface NamedSession {
  readonly session: SessionId;
  readonly clientName: string;
}

interface Note extends NamedSession, ProcessIdentity {
  readonly processes: string;
}

/** No session outlives its process for so long: what is older says nothing. */
const uselessMs = 24 * 60 * 60 * 1000;

export class SessionNote {
  readonly #directory: string;
  readonly #file: string;

  constructor(mountPoint: string, directory = directoryOfNotes()) {
    this.#directory = directory;
    // Of any length, and no two places alike.
    const place = createHash("sha256").update(mountPoint).digest("hex");
    this.#file = join(directory, `${place.slice(0, 32)}.session`);
  }

  /** That of a mount whose process is gone, if it ended without a word. */
  former(): NamedSession | undefined {
    return orphanAt(this.#file);
  }

  /** In the place of the one of before. @throws Error where nothing can be written */
  write(of: NamedSession): void {
    const note = { ...of, ...identify(process.pid), processes: seenProcesses() };
    mkdirSync(this.#directory, { recursive: true, mode: 0o700 });
    for (const name of readdirSync(this.#directory)) removeUseless(join(this.#directory, name));
    writeFileSync(this.#file, JSON.stringify(note), { mode: 0o600 });
  }

  remove(): void {
    rmSync(this.#file, { force: true });
  }
}

/** What is noted of a process that ran here and is gone. */
function orphanAt(path: string): Note | undefined {
  try {
    const note = JSON.parse(readFileSync(path, "utf8")) as Note;
    const own = identify(process.pid);
    const wasHere = note.bootId === own?.bootId && note.processes === seenProcesses();
    return wasHere && !isAlive(note) ? note : undefined;
  } catch {
    return undefined;
  }
}

function removeUseless(path: string): void {
  const writtenMs = statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Date.now();
  if (Date.now() - writtenMs > uselessMs && orphanAt(path) !== undefined) {
    rmSync(path, { force: true });
  }
}

/** The namespace in which pids mean what they mean here. */
function seenProcesses(): string {
  return readlinkSync("/proc/self/ns/pid");
}

/** Nobody else may write there. */
function directoryOfNotes(): string {
  if (process.geteuid?.() === 0) return "/run/weir";
  const own = process.env["XDG_RUNTIME_DIR"] ?? join(homedir(), ".local/state");
  return join(own, "weir");
}
