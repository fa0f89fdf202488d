/**
 * Has workers hold as many copies of files as policies and writers say: has some made where there are too few, and dropped where
 * there are too many. Goes through all below such policies, and all that has lost a holder or never had enough, again and again,
 * a bounded number of names at a time, and at once where a policy was changed or a worker was lost. Lives as long as one leader term,
 * and keeps nothing that the next one would need.
 *
 * Invariants
 * 1. Only cached copies are dropped: none that a worker has to keep.
 * 2. The names of a store are loaded for a pin alone: a least number is about what is known.
 */
import { sleepOn, timeoutSignal } from "../../lib/clock.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import type { PathPolicy } from "../../rpc/protocol/path-policy.ts";
import type { StateEvent } from "../state/core/context.ts";
import type { Inode } from "../state/core/model.ts";
import { isInodeUnused } from "../state/content/block-files.ts";
import { bitOf } from "../state/policies/path-policies.ts";
import {
  clusterOf,
  inodeOf,
  isReachable,
  isStaying,
  treeOf,
  workerOf,
  workersOf,
} from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { type Copy, replicasToFree } from "./cached-replicas.ts";
import { BlockFileCopier, type BlockFileOfSize, type CopierOptions } from "./block-file-copier.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import { filesKeptBy, underReplicatedFiles, policiesPage } from "../reads/listings.ts";
import { RateLimitedDrains } from "./rate-limited-drains.ts";
import { TreeWalk } from "../reads/tree-walk.ts";
import {
  minOf,
  type Part,
  partsOf,
  saidOfReplicas,
  type TargetReplicas,
  targetReplicas,
  wholeReplicas,
} from "./target-replicas.ts";
import { diskNeed } from "./disk-replicas.ts";

/** From the end of one round to the next, as long as the round took within these bounds. */
const shortestRestMs = 2000;
const longestRestMs = 60_000;
/** So many names are looked at between two pauses: 5,000 a second at most. */
const namesPerPage = 500;
const pagePauseMs = 100;
const loadTimeoutMs = 60_000;
/** Files with too few copies that are remembered. */
const maxShort = 10_000;

export interface ReplicasOptions extends CopierOptions {
  readonly reader: StateReader;
  /** Has workers drop copies. */
  readonly drop: (replicas: readonly Copy[], signal: AbortSignal) => Promise<number>;
  /** Loads the names of a directory from its store. */
  readonly load: (directory: InodeId, signal: AbortSignal) => Promise<void>;
  readonly wallTime: () => Timestamp;
  /** Whether all workers that answer have told what they hold: before that copies seem to be missing. */
  readonly isInformed: () => boolean;
}

type Said = ReturnType<typeof saidOfReplicas>;
type Files = AsyncGenerator<{ readonly of: Inode; readonly said: Said }, void>;

/** A file that has fewer copies than it is to have. */
export interface ShortFile {
  readonly inode: InodeId;
  readonly reason: string;
}

export class Replicas {
  readonly #options: ReplicasOptions;
  readonly #copier: BlockFileCopier;
  /** To be looked at before all others. */
  readonly #first: (() => Files)[] = [];
  /** When all that may have too few holders is looked at again. */
  #holdersAtMs = 0;
  #short = new Map<InodeId, string>();
  #nextShort = new Map<InodeId, string>();
  #resting = new AbortController();

  constructor(options: ReplicasOptions) {
    this.#options = options;
    this.#copier = new BlockFileCopier(options);
    new RateLimitedDrains({
      ...options,
      filesOf: (worker) => this.#keptBy(worker),
      take: (inode) => this.#takeOver(inode),
    });
    const { clock } = options;
    void repeatWhileLeading(options, {
      operation: "Cannot look after copies",
      pauseMs: 0,
      step: async () => {
        const beginMs = clock.monotonicMs();
        await this.#round();
        await this.#rest(clock.monotonicMs() - beginMs);
      },
    });
  }

  /** Whether the worker is getting a copy that it may have to keep. */
  isBeingCopied(worker: WorkerId, inode: InodeId, writeId: WriteId): boolean {
    return this.#copier.isBeingCopied(worker, inode, writeId);
  }

  /** As `BlockFileCopier.repair`. */
  repair(worker: WorkerId, blockFile: BlockFileOfSize): boolean {
    return this.#copier.repair(worker, blockFile);
  }

  /** As `BlockFileCopier.load`. */
  load(...of: Parameters<BlockFileCopier["load"]>): Promise<WorkerId> {
    return this.#copier.load(...of);
  }

  /** As `BlockFileCopier.keep`. */
  keep(...of: Parameters<BlockFileCopier["keep"]>): Promise<WorkerId> {
    return this.#copier.keep(...of);
  }

  /** Files that have too few copies for now, as of the last round and this one. */
  get short(): readonly ShortFile[] {
    const all = new Map([...this.#short, ...this.#nextShort]);
    return [...all].map(([inode, reason]) => ({ inode, reason }));
  }

  /** Takes what an entry did. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "policyChanged") this.#first.push(() => this.#below(event.inode));
      else if (event.kind === "workerLost" || event.kind === "workerDrained") {
        this.#first.push(() => this.#keptBy(event.worker));
      } else if (event.kind === "holderGone") this.#holdersAtMs = 0;
      else if (event.kind !== "workerRegistered") continue;
      this.#resting.abort();
    }
  }

  /** As long as the round took, within bounds, or until there is something to look at. */
  async #rest(tookMs: number): Promise<void> {
    const { clock, leaderTerm } = this.#options;
    const signal = AbortSignal.any([leaderTerm.signal, this.#resting.signal]);
    await sleepOn(clock, restAfter(tookMs), signal);
    this.#resting = new AbortController();
  }

  async #round(): Promise<void> {
    this.#holdersAtMs = 0;
    await this.#lookAtFirst();
    for await (const file of this.#all()) {
      await this.#look(file);
      await this.#lookAtFirst();
    }
    this.#short = this.#nextShort;
    this.#nextShort = new Map();
  }

  async #lookAtFirst(): Promise<void> {
    const { clock } = this.#options;
    const beginMs = clock.monotonicMs();
    if (beginMs >= this.#holdersAtMs) {
      for await (const file of this.#underReplicated()) await this.#look(file);
      const endMs = clock.monotonicMs();
      this.#holdersAtMs = endMs + restAfter(endMs - beginMs);
    }
    for (let next = this.#first.shift(); next !== undefined; next = this.#first.shift()) {
      for await (const file of next()) await this.#look(file);
    }
  }

  /** All files that a policy of copies is about. */
  async *#all(): Files {
    const { reader } = this.#options;
    const { pins = 0, transfers = 0 } = treeOf(reader) ?? {};
    if (pins + transfers === 0) return;
    for (let after: InodeId | undefined, isLast = false; !isLast; ) {
      const { policies, more } = await policiesPage(reader, { after, limit: namesPerPage });
      for (const { inode, policy } of policies) if (isOfReplicas(policy)) yield* this.#below(inode);
      after = policies[policies.length - 1]?.inode;
      isLast = !more;
    }
  }

  /** A file, or the files below a directory but those below others with such a policy. */
  async *#below(root: InodeId): Files {
    const { reader, clock, leaderTerm } = this.#options;
    const inode = inodeOf(reader, root);
    if (inode === undefined || inode.nlink === 0) return;
    if (inode.kind !== "directory") {
      yield { of: inode, said: saidOfReplicas(reader, root) };
      return;
    }
    if (!isReachable(reader, root)) return;
    await this.#loadPinned(inode);
    const walk = new TreeWalk(reader, root, ({ policies = 0 }) => (policies & copyBits) !== 0);
    let seen = 0;
    for (let page = await walk.next(namesPerPage); page !== undefined; ) {
      const said = saidOfReplicas(reader, page.directory);
      for (const { of: each } of page.found) {
        if (each.kind === "directory") await this.#loadPinned(each);
        else if (each.kind === "file") {
          const isAsAll = each.policies === undefined && each.nlink === 1;
          yield { of: each, said: isAsAll ? said : saidOfReplicas(reader, each.id) };
        }
      }
      seen += page.seen + 1;
      if (seen >= namesPerPage) {
        seen = 0;
        await sleepOn(clock, pagePauseMs, leaderTerm.signal);
      }
      page = leaderTerm.signal.aborted ? undefined : await walk.next(namesPerPage);
    }
  }

  /** Files with bytes that no store has, and maybe fewer holders than wanted, of those that others could keep. */
  async *#underReplicated(): Files {
    const { reader, targets, locations } = this.#options;
    yield* this.#rateLimited(new Set(locations.endangered.inodes()));
    for (const id of [...locations.endangered.untold]) yield* this.#keptBy(id);
    for (const { id } of workersOf(reader)) {
      if (!isStaying(reader, id)) yield* this.#keptBy(id);
    }
    yield* this.#rateLimited(underReplicatedFiles(reader, targets().length));
  }

  /** Files with bytes that no store has and that a worker was to keep. */
  #keptBy(worker: WorkerId): Files {
    return this.#rateLimited(filesKeptBy(this.#options.reader, worker));
  }

  async *#rateLimited(inodes: AsyncIterable<InodeId> | Iterable<InodeId>): Files {
    const { reader, clock, leaderTerm } = this.#options;
    let seen = 0;
    for await (const inode of inodes) {
      const node = inodeOf(reader, inode);
      if (node !== undefined) yield { of: node, said: saidOfReplicas(reader, inode) };
      if (++seen % namesPerPage === 0) await sleepOn(clock, pagePauseMs, leaderTerm.signal);
    }
  }

  /** What is pinned is to be in the tiers, also what nobody has asked for yet. */
  async #loadPinned({ id, loaded }: Inode): Promise<void> {
    const { reader, load, leaderTerm, logger } = this.#options;
    if (loaded || !saidOfReplicas(reader, id).has("pin")) return;
    try {
      await load(id, AbortSignal.any([leaderTerm.signal, timeoutSignal(loadTimeoutMs)]));
    } catch (thrown) {
      leaderTerm.signal.throwIfAborted();
      const { message } = toWeirError(thrown, "Cannot load a directory");
      logger.info({ directory: id, error: message }, "names below a pin are not known yet");
    }
  }

  /** Has others take over what is kept of a file by workers that are drained with a limit; answers how many bytes go. */
  async #takeOver(inode: InodeId): Promise<number> {
    const { reader, locations, wallTime, isInformed } = this.#options;
    const parts = await partsOf(reader, locations, inode);
    const node = inodeOf(reader, inode);
    if (node === undefined || isInodeUnused(node) || !isInformed()) return 0;
    const wanted = targetReplicas(saidOfReplicas(reader, inode), node, wallTime());
    let bytes = 0;
    for (const part of parts.filter(({ leaving }) => leaving.length > 0)) {
      const min = minOf(part, wanted);
      if (part.holders.length >= min) continue;
      const reason = await this.#copier.copy(inode, part, { min, medium: wanted.medium });
      if (reason === undefined) bytes += part.size * (min - part.holders.length);
    }
    return bytes;
  }

  /** How many workers leave that have a limit: what they keep is taken over in its own time, unless its disk fails. */
  #slowOf(inode: InodeId, { writeId, leaving }: Part): number {
    const { reader, locations } = this.#options;
    return leaving.filter((id) => {
      const isEndangered = locations.isEndangered(id, { inode, writeId });
      return !isEndangered && workerOf(reader, id)?.drainBytesPerSecond !== undefined;
    }).length;
  }

  async #look({ of: { id }, said }: { of: Inode; said: Said }): Promise<void> {
    const { reader, locations, drop, leaderTerm, wallTime, isInformed } = this.#options;
    const parts = await partsOf(reader, locations, id);
    const inode = inodeOf(reader, id);
    if (inode === undefined || isInodeUnused(inode) || parts.length === 0) return;
    const wanted = targetReplicas(said, inode, wallTime());
    let reason: string | undefined;
    for (const part of parts) {
      const min = minOf(part, wanted) - this.#slowOf(id, part);
      if (part.holders.length < min && isInformed()) {
        const reasonNow = await this.#copier.copy(id, part, { min, medium: wanted.medium });
        reason ??= reasonNow;
      }
    }
    await this.#letGo(id, parts, wanted);
    this.#short.delete(id);
    this.#nextShort.delete(id);
    if (reason !== undefined && this.#nextShort.size < maxShort) this.#nextShort.set(id, reason);
    if (wanted.max === undefined) return;
    const spare = this.#spareOf(inode, wanted.max);
    if (spare.length > 0) await drop(spare, leaderTerm.signal);
  }

  /**
   * Workers that are drained, or whose disks fail, need not keep what as many others have as there can be: those count that are
   * live, whether they answer at the moment or not.
   */
  async #letGo(inode: InodeId, parts: readonly Part[], wanted: TargetReplicas): Promise<void> {
    const { reader, locations, propose, leaderTerm } = this.#options;
    for (const part of parts.filter(({ leaving }) => leaving.length > 0)) {
      const { writeId, size, holders, leaving } = part;
      const whole = wholeReplicas(reader, locations, { inode, writeId, size });
      const staying = workersOf(reader).filter(({ id }) => isStaying(reader, id)).length;
      const min = Math.max(1, Math.min(minOf(part, wanted), staying));
      if (holders.filter((each) => whole.includes(each)).length < min) continue;
      if (diskNeed(reader, inode, [writeId], holders) === "required") continue;
      const blockFiles = [{ inode, writeId }];
      const commands = leaving.map((worker) => ({
        ...{ kind: "holderGone" as const, worker, blockFiles },
      }));
      await propose(commands, leaderTerm.signal);
    }
  }

  /** The cached copies of each block file beyond the most, those first that are not whole or will go; kept ones count, and stay. */
  #spareOf(node: Inode, max: number): readonly Copy[] {
    const { reader, locations } = this.#options;
    const left = new Map<WriteId, number>();
    for (const { writeId } of locations.blockFilesOf(node.id)) {
      left.set(writeId, (left.get(writeId) ?? 0) + 1);
    }
    const { blockSizeBytes } = clusterOf(reader)!;
    const counts = ({ worker, inode, writeId }: Copy) =>
      isStaying(reader, worker) &&
      locations.holds(worker, { inode, writeId }, node.size, blockSizeBytes);
    return replicasToFree(reader, locations, node)
      .sort((a, b) => Number(counts(a)) - Number(counts(b)))
      .filter(({ writeId }) => {
        const count = left.get(writeId)!;
        if (count <= max) return false;
        left.set(writeId, count - 1);
        return true;
      });
  }
}

function restAfter(tookMs: number): number {
  return Math.min(Math.max(tookMs, shortestRestMs), longestRestMs);
}

const copyBits = bitOf("pin") + bitOf("replication") + bitOf("writeReplicas");

function isOfReplicas({ pin, replication, writeReplicas }: PathPolicy): boolean {
  return (pin ?? replication ?? writeReplicas) !== undefined;
}
