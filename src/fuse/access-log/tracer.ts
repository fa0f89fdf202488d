/**
 * Finds the process and the path of each call for the readers of the access log, and whether a rate
 * limit may explain its wait for the UFS.
 *
 * Invariant: an ordinary user's tracer sees only that user's calls, and asks with that user's rights. A
 * shared cache would show where another user has linked or moved a file that both have open.
 */
import { join } from "node:path";
import { toText } from "../../client/path-names.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { AccessDetails, Trace, WaitTimes } from "../../lib/access-log.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { MountInfo } from "../../rpc/protocol/types/mounts.ts";
import { processOf } from "../kernel/callers.ts";

export interface PathSource {
  /** The mounted directory of the namespace. */
  readonly root: InodeId;
  /** Asks the masters for the path of an inode in the namespace. */
  pathOf(inode: InodeId, caller: Actor): Promise<string>;
  /** Asks the leader for the mount table. */
  mounts(): Promise<readonly MountState[]>;
}

type MountState = Pick<MountInfo, "path" | "isThrottled">;
/** Returns whether the mount of a path from the mounted directory is throttled. */
type IsThrottled = (path: string) => boolean;
const neverThrottled: IsThrottled = () => false;

const maxPaths = 20_000;
const maxThreads = 1024;
/** A thread's process is read for each of its first calls, and then once in this many. */
const callsPerName = 32;
/** If the masters are slow, further calls are traced without a path. */
const maxWaitingCalls = 4096;
/** While calls wait for the UFS, the leader is asked about rate limits this often. */
const limitsEveryMs = 1000;

export class Tracer {
  readonly #source: PathSource | undefined;
  readonly #reader: Actor;
  readonly #paths = lru<InodeId, Promise<string | undefined>>(maxPaths);
  readonly #threads = lru<number, { calls: number; process?: string | undefined }>(maxThreads);
  #waitingCalls = 0;
  #limits = { askedMs: -Infinity, answer: Promise.resolve(neverThrottled) };

  constructor(source: PathSource | undefined, reader: Actor) {
    this.#source = source;
    this.#reader = reader;
  }

  /** Traces a call that has just ended. `onTrace` runs once the path is known. */
  trace(call: AccessDetails & Partial<WaitTimes>, onTrace: (trace: Trace) => void): void {
    const { pid, inode, name = "", child, ufsMs = 0 } = call;
    const process = pid ? this.#processOf(pid) : undefined;
    if (inode === undefined || this.#waitingCalls >= maxWaitingCalls) {
      onTrace({ process });
      return;
    }
    const found = this.#pathOf(inode).then((path) => path && join(path, name));
    if (child) this.#paths.set(child, found);
    this.#waitingCalls++;
    const nowMs = performance.now();
    if (ufsMs > 0 && nowMs - this.#limits.askedMs >= limitsEveryMs)
      this.#limits = { askedMs: nowMs, answer: this.#askLimits().catch(() => neverThrottled) };
    // Every call awaits the answer, or a file's release would be logged before its read.
    void Promise.all([found, this.#limits.answer]).then(([path, isThrottledAt]) => {
      this.#waitingCalls--;
      const isThrottled = (ufsMs > 0 && path !== undefined && isThrottledAt(path)) || undefined;
      onTrace({ process, path, isThrottled });
    });
  }

  async #askLimits(): Promise<IsThrottled> {
    const mounts = (await this.#source?.mounts()) ?? [];
    if (!mounts.some(({ isThrottled }) => isThrottled)) return neverThrottled;
    const root = toText(await this.#rootPath());
    const deepestFirst = mounts
      .map(({ path, isThrottled }) => ({ prefix: join(toText(path), "/"), isThrottled }))
      .sort((one, other) => other.prefix.length - one.prefix.length);
    return (path) =>
      deepestFirst.find(({ prefix }) => `${root}${path}/`.startsWith(prefix))?.isThrottled === true;
  }

  /** Returns the path of the mounted directory, which is empty for the root. */
  async #rootPath(): Promise<string> {
    const source = this.#source!;
    return source.root === rootInodeId ? "" : await source.pathOf(source.root, "superuser");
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
    const root = await this.#rootPath();
    // The primary link of a file may be outside the mounted directory.
    return path.startsWith(`${root}/`) ? toText(path.slice(root.length)) : undefined;
  }
}
