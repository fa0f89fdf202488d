/**
 * Finds the process and the path of each call for the readers of the access log.
 *
 * Invariant: an ordinary user's tracer sees only that user's calls, and asks with that user's rights. A
 * shared cache would show where another user has linked or moved a file that both have open.
 */
import { join } from "node:path";
import { toText } from "../../client/path-names.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { AccessDetails, Trace } from "../../lib/access-log.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { processOf } from "../kernel/callers.ts";

export interface PathSource {
  /** The mounted directory of the namespace. */
  readonly root: InodeId;
  /** Asks the masters for the path of an inode in the namespace. */
  pathOf(inode: InodeId, caller: Actor): Promise<string>;
}

const maxPaths = 20_000;
const maxThreads = 1024;
/** A thread's process is read for each of its first calls, and then once in this many. */
const callsPerName = 32;
/** If the masters are slow, further calls are traced without a path. */
const maxWaitingCalls = 4096;

export class Tracer {
  readonly #source: PathSource | undefined;
  readonly #reader: Actor;
  readonly #paths = lru<InodeId, Promise<string | undefined>>(maxPaths);
  readonly #threads = lru<number, { calls: number; process?: string | undefined }>(maxThreads);
  #waitingCalls = 0;

  constructor(source: PathSource | undefined, reader: Actor) {
    this.#source = source;
    this.#reader = reader;
  }

  /** Traces a call that has just ended. `onTrace` runs once the path is known. */
  trace(details: AccessDetails, onTrace: (trace: Trace) => void): void {
    const { pid, inode, name = "", child } = details;
    const process = pid ? this.#processOf(pid) : undefined;
    if (inode === undefined || this.#waitingCalls >= maxWaitingCalls) {
      onTrace({ process });
      return;
    }
    const found = this.#pathOf(inode).then((path) => path && join(path, name));
    if (child) this.#paths.set(child, found);
    this.#waitingCalls++;
    void found.then((path) => {
      this.#waitingCalls--;
      onTrace({ process, path });
    });
  }

  /** Reading /proc costs more than most calls. A name changes on exec, usually after a few calls. */
  #processOf(pid: number): string | undefined {
    const thread = this.#threads.get(pid) ?? { calls: 0 };
    this.#threads.set(pid, thread);
    if (++thread.calls < callsPerName || thread.calls % callsPerName === 0)
      thread.process = processOf(pid);
    return thread.process;
  }

  #pathOf(inode: InodeId): Promise<string | undefined> {
    const path = this.#paths.get(inode) ?? this.#ask(inode).catch(() => undefined);
    this.#paths.set(inode, path);
    return path;
  }

  /** Finds an inode that no traced call has returned, such as a program's working directory. */
  async #ask(inode: InodeId): Promise<string | undefined> {
    if (inode === rootInodeId) return "/";
    const source = this.#source;
    if (source === undefined) return undefined;
    const path = await source.pathOf(inode, this.#reader);
    const root = source.root === rootInodeId ? "" : await source.pathOf(source.root, "superuser");
    // The primary link of a file may be outside the mounted directory.
    return path.startsWith(`${root}/`) ? toText(path.slice(root.length)) : undefined;
  }
}
