/**
 * The data sets that the masters have granted to this client's users.
 *
 * Invariant: a grant is used only while the metadata cache shows its root and all directories above it
 * unchanged, or while the masters cannot be reached and its token lasts. A sync, a change of rights, a
 * rename and an unmount all change one of those directories.
 */
import { indexCache, Spans, UnreadablePart } from "../../data-sets/index-reader.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type FileStatus, isSameTime } from "../../rpc/protocol/namespace.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { MetadataCache } from "../metadata/cache.ts";
import { type Access, type IndexedGeneration, Snapshot, type SnapshotSources } from "./snapshot.ts";
import { StoredAttributes } from "./stored-attributes.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { memoryFor } from "../../lib/memory/limit.ts";
import { isGenerationsId, plainIdOf } from "../../lib/stable-paths.ts";
import { reportIntervalMs, type UseReportOptions, UseReports } from "./use-reports.ts";
import { hasInode } from "../../rpc/protocol/data-sets.ts";

/** How long a reader with a grant waits for the masters, and how long it then goes on without them. */
const renewalWaitMs = 1000;
const outageMs = 10_000;
/** For a hold whose data set has not answered yet. */
const holdRetryMs = 10_000;
/** The life of a grant that has no token, because security is off. */
const defaultLifetimeMs = 600_000;

export interface GrantOptions
  extends Pick<SnapshotSources, "read">,
    Pick<UseReportOptions, "reader" | "ownUid"> {
  readonly cache: MetadataCache;
  readonly clock: Clock;
  readonly operationTimeoutMs: number;
  /** Returns the files that this client has open. */
  readonly openInodes: () => Iterable<InodeId>;
}

export interface Grant extends Access {
  /** Monotonic times. */
  readonly renewAtMs: number;
  readonly expiresAtMs: number;
  uncheckedUntilMs: number;
  /** By revision. */
  readonly snapshots: Map<number, Snapshot>;
}

export class Grants {
  readonly #options: GrantOptions;
  readonly #sources: Omit<SnapshotSources, "stored">;
  /** By user and root. */
  readonly #grants = lru<string, Grant>(10_000);
  readonly #requests = new Map<string, Promise<Grant>>();
  /** By the first inode id. */
  readonly #generations = lru<number, IndexedGeneration & { readonly root: InodeId }>(256);
  /** By the first inode id. A renewed grant replaces its generation, but these stay. */
  readonly #stored = lru<InodeId, StoredAttributes>(16);
  /** The paths at which data sets were last seen, by their roots. */
  readonly #roots = new Map<InodeId, string>();
  readonly #reports: UseReports;
  #lastFirst = 0;
  #isClosed = false;

  constructor(options: GrantOptions) {
    this.#options = options;
    // 64 MiB hold the whole index of about 1.5 million files.
    this.#sources = { pages: indexCache(Math.floor(memoryFor("caches") / 4)), read: options.read };
    const openGenerations = () =>
      Iterator.from(options.openInodes())
        .map((inode) => (isDataSetId(inode) ? this.#generationOf(inode) : undefined))
        .flatMap((found) => (found ? [found.generation.first] : []));
    this.#reports = new UseReports({ ...options, openGenerations });
  }

  /** Returns whether an inode is in a data set, or is known to be the root of one. */
  covers(inode: InodeId): boolean {
    return isDataSetId(inode) || this.#roots.has(inode);
  }

  /** Returns the root that a path seems to be below. Only `grantOf` can confirm that. */
  rootAbove(path: string): InodeId | undefined {
    for (const [root, at] of this.#roots) if (path.startsWith(`${at}/`)) return root;
    return undefined;
  }

  /**
   * Returns the generation of an entry, or the current one for a root or its directory of generations.
   * @param options.isUse Whether the generation counts as used.
   * @throws as `grantOf`, but WeirError `Stale` for an entry of a removed generation
   */
  async snapshotOf(
    masters: MasterConnection,
    id: InodeId,
    { isUse = !isGenerationsId(id) } = {},
  ): Promise<Snapshot> {
    const inode = plainIdOf(id);
    const onError = isDataSetId(inode) ? throwAsStale : undefined;
    let grant = await this.grantOf(masters, inode).catch(onError);
    const find = () =>
      isDataSetId(inode) ? this.#generationOf(inode) : this.#generations.get(grant.current);
    let found = find();
    // The generation may have been removed or closed, or be newer than the grant. The masters say which.
    if (found === undefined || !isGranted(grant, found.generation.first))
      grant = await this.#request(masters, inode).catch(onError);
    found ??= find()!;
    const { first, revision, hasPrivate } = found.generation;
    // Another user of this mount may have fetched the generation.
    if (hasPrivate && !grant.seesPrivate)
      throw new WeirError(
        "PermissionDenied",
        `Cannot read inode ${inode}: its generation is private`,
      );
    if (isUse) this.#reports.note(first, grant);
    const known = grant.snapshots.get(revision);
    if (known !== undefined) return known;
    const stored =
      this.#stored.get(first) ??
      new StoredAttributes(found.generation, this.#options.operationTimeoutMs);
    this.#stored.set(first, stored);
    const snapshot = new Snapshot(grant, found, { ...this.#sources, stored });
    grant.snapshots.set(revision, snapshot);
    return snapshot;
  }

  /** Calls `use` with `snapshotOf` an inode, and again if its index first needs a repair. */
  async with<T>(
    masters: MasterConnection,
    inode: InodeId,
    use: (snapshot: Snapshot) => Promise<T>,
  ): Promise<T> {
    try {
      return await use(await this.snapshotOf(masters, inode));
    } catch (error) {
      if (!(error instanceof UnreadablePart)) throw error;
      await this.repair(masters, error);
      return use(await this.snapshotOf(masters, inode));
    }
  }

  /** Keeps the generation of an entry, even while nothing is read, until the result is disposed of. */
  hold(masters: MasterConnection, inode: InodeId): Disposable {
    let [isHeld, pauseMs] = [true, holdRetryMs];
    let timer: NodeJS.Timeout | undefined;
    const use = async () => {
      try {
        pauseMs = reportIntervalMs((await this.snapshotOf(masters, inode)).access) / 2;
      } catch (error) {
        isHeld &&= !hasCode(error, "Stale");
      }
      if (isHeld && !this.#isClosed) timer = setTimeout(() => void use(), pauseMs).unref();
    };
    void use();
    return {
      [Symbol.dispose]: () => {
        isHeld = false;
        clearTimeout(timer);
      },
    };
  }

  /**
   * Has the leader check a part that could not be read, and waits until its generation is repaired.
   * @throws `error` if the part is intact; WeirError `Corrupt` if it cannot be repaired
   */
  async repair(masters: MasterConnection, error: UnreadablePart): Promise<void> {
    const found = this.#generations.find(({ parts }) => parts.all.includes(error.part));
    // Another reader has already fetched the repaired index.
    if (found === undefined) return;
    const { first, revision } = found.generation;
    const limits = { deadlineMs: this.#options.operationTimeoutMs, idempotent: true };
    const check = await masters.call(masterApi.checkIndex, { first, part: error.part.id }, limits);
    if (!check.isDamaged) throw error;
    for (const retry = new Retry(policies.slow); ;) {
      const { path, origin, root, current, error: stall } = await this.#open(masters, first, false);
      const { revision: now, damage } = this.#generations.get(first)!.generation;
      if (now !== revision) return;
      const reason = damage?.isFinal === true ? damage.reason : stall;
      if (reason !== undefined) {
        const isCurrent = origin === root.mountId && current === first;
        const hint = isCurrent ? 'run "weir fs sync" on it' : "use the current generation instead";
        const text = `its index is damaged, and cannot be rebuilt: ${reason}; ${hint}`;
        throw new WeirError("Corrupt", `Cannot read ${quoted(path)}: ${text}`, { cause: error });
      }
      await retry.pause();
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#reports.close();
  }

  /** Like `snapshotOf` for a root, but asks the masters even if the grant seems valid. */
  async latestOf(masters: MasterConnection, root: InodeId): Promise<Snapshot> {
    await this.#open(masters, root, false);
    return this.snapshotOf(masters, root);
  }

  /**
   * Returns a valid grant of the data set with this root or entry. Waits for its first generation.
   * @throws WeirError `PermissionDenied`; `NotFound` if it was unmounted; `Unavailable` if its build fails
   */
  async grantOf(masters: MasterConnection, inode: InodeId): Promise<Grant> {
    const { clock } = this.#options;
    const root = isDataSetId(inode) ? this.#generationOf(inode)?.root : inode;
    const known = root && this.#grants.get(keyOf(masters, root));
    const nowMs = clock.monotonicMs();
    if (known === undefined || nowMs >= known.expiresAtMs) return this.#request(masters, inode);
    if (nowMs < known.uncheckedUntilMs) return known;
    if (nowMs < known.renewAtMs && this.#isUnchanged(known)) return known;
    return this.#request(masters, root!, { failsFast: true }).catch((error: unknown) => {
      if (!hasCode(error, "Unavailable", "DeadlineExceeded")) throw error;
      known.uncheckedUntilMs = clock.monotonicMs() + outageMs;
      return known;
    });
  }

  /** Returns how long a snapshot may be used without calling `grantOf` again. */
  grantedMs({ access }: Snapshot): number {
    const { cache, clock } = this.#options;
    const grant = this.#grants.peek(keyOf(access.masters, access.root.inode));
    if (grant !== access) return 0;
    const nowMs = clock.monotonicMs();
    const uncheckedMs = Math.min(grant.uncheckedUntilMs, grant.expiresAtMs) - nowMs;
    if (uncheckedMs > 0 || !this.#isUnchanged(grant)) return uncheckedMs;
    const cachedMs = grant.chain.map(({ inode }) => cache.statusMs(inode));
    return Math.min(grant.renewAtMs - nowMs, ...cachedMs);
  }

  #isUnchanged({ chain }: Grant): boolean {
    return chain.every((status: FileStatus) => {
      const now = this.#options.cache.status(status.inode);
      return now !== undefined && isSameTime(now.ctime, status.ctime);
    });
  }

  /**
   * Answers a call about a directory on the way to a data set. The masters do, if they can be reached.
   * Otherwise a grant that has not expired does, since the kernel checks those directories for every path.
   * @param answer Returns undefined if the grant does not tell.
   */
  async askOrRecall<T>(
    masters: MasterConnection,
    ask: (limits?: { deadlineMs: number; failsFast: true }) => Promise<T>,
    answer: (grant: Grant) => T | undefined,
  ): Promise<T> {
    const { clock } = this.#options;
    const nowMs = clock.monotonicMs();
    const grant = Array.from(this.#roots.keys(), (root) =>
      this.#grants.get(keyOf(masters, root)),
    ).find((each) => each !== undefined && nowMs < each.expiresAtMs && answer(each) !== undefined);
    if (grant === undefined) return ask();
    if (nowMs < grant.uncheckedUntilMs) return answer(grant)!;
    return ask({ deadlineMs: renewalWaitMs, failsFast: true }).catch((error: unknown) => {
      if (!hasCode(error, "Unavailable", "DeadlineExceeded")) throw error;
      grant.uncheckedUntilMs = clock.monotonicMs() + outageMs;
      return answer(grant)!;
    });
  }

  /** Returns a new token for the user and the data set of `token`. */
  async renew(token: BlockToken): Promise<BlockToken> {
    const isSame = (grant: Grant) =>
      grant.token?.owner === token.owner && grant.token.dataSet === token.dataSet;
    const grant = this.#grants.find(isSame);
    if (grant === undefined)
      throw new WeirError("Unauthenticated", "Cannot renew the block token: its grant has ended");
    return (await this.#request(grant.masters, grant.root.inode).catch(throwAsStale)).token!;
  }

  #generationOf(inode: InodeId) {
    // Nearly every call concerns the same generation as the last one.
    const last = this.#generations.get(this.#lastFirst);
    if (last !== undefined && hasInode(last.generation, inode)) return last;
    const found = this.#generations.find(({ generation }) => hasInode(generation, inode));
    this.#lastFirst = found?.generation.first ?? 0;
    return found;
  }

  #request(masters: MasterConnection, inode: InodeId, { failsFast = false } = {}): Promise<Grant> {
    const key = keyOf(masters, inode);
    const request =
      this.#requests.get(key) ??
      this.#open(masters, inode, failsFast).finally(() => this.#requests.delete(key));
    this.#requests.set(key, request);
    return request;
  }

  async #open(masters: MasterConnection, inode: InodeId, failsFast: boolean): Promise<Grant> {
    const { cache, clock, operationTimeoutMs } = this.#options;
    const deadlineMs = failsFast ? renewalWaitMs : operationTimeoutMs;
    for (let from: "any" | "leader" = "any"; ; from = "leader") {
      const { requestedAtMs } = cache.mark();
      const known = new Map(
        [...this.#generations.values()].map((each) => [each.generation.revision, each.parts]),
      );
      const request = { inode, known: [...known.keys()] };
      const { current, generation, parts, ...response } = await masters
        .call(masterApi.openDataSet, request, { deadlineMs, idempotent: true, failsFast, from })
        .catch((error: unknown) => {
          if (hasCode(error, "NotFound")) this.#roots.delete(inode);
          if (hasCode(error, "NotFound", "PermissionDenied"))
            this.#grants.delete(keyOf(masters, inode));
          throw error;
        });
      const { chain, path, error } = response;
      if (current === undefined && error !== undefined)
        throw new WeirError(
          "Unavailable",
          `Cannot read ${quoted(path)}, which has no index yet: ${error}`,
        );
      if (current === undefined) continue;
      const root = chain[0]!;
      for (const each of chain)
        cache.putStatus(each, { index: response.appliedIndex, requestedAtMs });
      if (generation !== undefined) {
        const spans = parts ? new Spans(parts) : known.get(generation.revision)!;
        this.#generations.set(generation.first, { generation, parts: spans, root: root.inode });
      }
      const { token } = response;
      const lifetimeMs = token ? token.expiresAtMs - token.issuedAtMs : defaultLifetimeMs;
      const grant = {
        ...response,
        masters,
        root,
        current,
        renewAtMs: requestedAtMs + lifetimeMs / 4,
        expiresAtMs: requestedAtMs + lifetimeMs,
        uncheckedUntilMs: clock.monotonicMs(),
        snapshots: new Map(),
      };
      this.#roots.set(root.inode, grant.path);
      this.#grants.set(keyOf(masters, root.inode), grant);
      return grant;
    }
  }
}

/**
 * A data set becomes an ordinary mount while the kernel still has the names of its directories. A program
 * then opens a file by its path, and the kernel looks in a directory of the removed generation. ENOENT
 * would reach the program, although the file exists. After ESTALE, the kernel resolves the path again.
 */
function throwAsStale(error: unknown): never {
  if (!hasCode(error, "NotFound")) throw error;
  const text = "Cannot use a file of a data set: its generation was removed; open its path again";
  throw new WeirError("Stale", text, { cause: error });
}

function isGranted({ current, readable }: Grant, first: InodeId): boolean {
  return first === current || readable === undefined || readable.includes(first);
}

function keyOf({ caller }: MasterConnection, inode: InodeId): string {
  return caller ? `${inode} ${caller.uid} ${caller.gid} ${caller.groups.join()}` : `${inode}`;
}
