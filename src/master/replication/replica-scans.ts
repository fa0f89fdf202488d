/** Finds the files whose replicas the replicator must check, at a limited rate. */
import { withTimeout } from "../../lib/abort.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { sleepOn } from "../../lib/clock.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { PathPolicy } from "../../rpc/protocol/path-policy.ts";
import type { Inode } from "../state/core/model.ts";
import { bitOf } from "../state/core/path-policies.ts";
import { inodeOf, isReachable, treeOf, workersOf } from "../state/core/queries.ts";
import { acceptsNewReplicas } from "../state/core/block-file-queries.ts";
import type { CachedObject } from "../workers/cache-lookup.ts";
import type { StoredObject } from "./cache-plan.ts";
import type { CopierOptions } from "./block-file-copier.ts";
import { lru } from "../../lib/collections/lru.ts";
import { policies as retryPolicies } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import { filesHeldBy, underReplicatedFiles, policiesPage } from "../reads/listings.ts";
import { TreeWalk } from "../reads/tree-walk.ts";
import { replicaPolicyOf } from "./target-replicas.ts";
import { pagesOf } from "../../lib/collections/pages.ts";

/** Throttles scans to 5,000 entries per second. */
export const namesPerPage = 500;
export const pagePauseMs = 100;
const loadTimeoutMs = 60_000;

export type Policies = ReturnType<typeof replicaPolicyOf>;
export type Files = AsyncGenerator<ScannedFile, void>;

export interface ScannedFile {
  readonly node: Inode;
  readonly policies: Policies;
  /** False if the scan is only for dirty data. */
  readonly isLookedUp?: boolean;
  /** Set if the file has a UFS object whose replicas are to be checked. */
  readonly stored?: { readonly object: StoredObject; readonly cached: CachedObject };
}

export interface ScanOptions extends CopierOptions {
  /** Loads a directory's entries from the UFS. */
  readonly load: (directory: InodeId, signal: AbortSignal) => Promise<void>;
}

export class ReplicaScans {
  readonly #options: ScanOptions;
  readonly #recheck: (inode: InodeId) => void;
  readonly #loadFailures: FailureLog;
  readonly #failedLoads = lru<InodeId, { count: number; untilMs: number }>(10_000);

  /** @param recheck Called for a directory whose load must be tried again */
  constructor(options: ScanOptions, recheck: (inode: InodeId) => void) {
    this.#options = options;
    this.#recheck = recheck;
    this.#loadFailures = new FailureLog("the load of a pinned directory", options, {
      hint: "Check that workers may list this UFS directory",
    });
  }

  hasPolicies(): boolean {
    const { pins = 0, transfers = 0 } = treeOf(this.#options.reader) ?? {};
    return pins + transfers > 0;
  }

  /** Yields every file covered by a pin or replication policy. */
  async *all(): Files {
    const { reader } = this.#options;
    if (!this.hasPolicies()) return;
    const pages = pagesOf(
      (after?: InodeId) => policiesPage(reader, { after, limit: namesPerPage }),
      ({ policies, more }) => (more ? policies.at(-1)?.inode : undefined),
    );
    for await (const { policies } of pages) {
      for (const { inode, policy } of policies)
        if (affectsReplicas(policy)) yield* this.below(inode, hasOwnPolicy);
    }
  }

  /** Yields the files at or below `root`, except in the subtrees to skip. */
  async *below(root: InodeId, isSkipped: (inode: Inode) => boolean = () => false): Files {
    const { reader, clock, leaderTerm } = this.#options;
    const inode = inodeOf(reader, root);
    if (inode === undefined || inode.nlink === 0) return;
    if (inode.kind !== "directory") {
      yield { node: inode, policies: replicaPolicyOf(reader, root) };
      return;
    }
    if (!isReachable(reader, root)) return;
    await this.loadPinned(inode);
    const walk = new TreeWalk(reader, root, isSkipped);
    let seen = 0;
    for (let page = await walk.next(namesPerPage); page !== undefined;) {
      const policies = replicaPolicyOf(reader, page.directory);
      for (const { node: each } of page.found) {
        if (each.kind === "directory") await this.loadPinned(each);
        else if (each.kind === "file") {
          const inherits = each.policies === undefined && each.nlink === 1;
          yield { node: each, policies: inherits ? policies : replicaPolicyOf(reader, each.id) };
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

  /** Yields the dirty files that may be under-replicated and could be copied to more workers. */
  async *underReplicated(): Files {
    const { reader, targets, locations } = this.#options;
    yield* this.throttled(new Set(locations.atRisk.inodes()));
    for (const id of [...locations.atRisk.incompleteWorkers]) yield* this.heldBy(id);
    for (const { id } of workersOf(reader)) {
      if (!acceptsNewReplicas(reader, id)) yield* this.heldBy(id);
    }
    yield* this.throttled(underReplicatedFiles(reader, targets().length));
  }

  /** Yields the files that have dirty block files on the worker. */
  heldBy(worker: WorkerId): Files {
    return this.throttled(filesHeldBy(this.#options.reader, worker));
  }

  async *throttled(inodes: AsyncIterable<InodeId> | Iterable<InodeId>): Files {
    const { reader, clock, leaderTerm } = this.#options;
    let seen = 0;
    for await (const inode of inodes) {
      const node = inodeOf(reader, inode);
      if (node !== undefined) yield { node, policies: replicaPolicyOf(reader, inode) };
      if (++seen % namesPerPage === 0) await sleepOn(clock, pagePauseMs, leaderTerm.signal);
    }
  }

  /** Loads a pinned directory, because pinned files are cached even before their first access. */
  async loadPinned({ id, loaded }: Inode): Promise<void> {
    const { reader, load, leaderTerm, clock } = this.#options;
    if (loaded || !replicaPolicyOf(reader, id).has("pin")) return;
    const { count, untilMs } = this.#failedLoads.get(id) ?? { count: 0, untilMs: 0 };
    if (clock.monotonicMs() < untilMs) {
      this.#recheck(id);
      return;
    }
    try {
      await withTimeout(loadTimeoutMs, leaderTerm.signal, (signal) => load(id, signal), clock);
      this.#loadFailures.succeeded(id);
      this.#failedLoads.delete(id);
    } catch (thrown) {
      leaderTerm.signal.throwIfAborted();
      this.#loadFailures.failed(thrown, { directory: id }, id);
      const pauseMs = backoffMs(retryPolicies.background, count);
      this.#failedLoads.set(id, { count: count + 1, untilMs: clock.monotonicMs() + pauseMs });
      this.#recheck(id);
    }
  }
}

const copyBits = bitOf("pin") + bitOf("replication") + bitOf("writeReplicas");

function hasOwnPolicy({ policies = 0 }: Inode): boolean {
  return (policies & copyBits) !== 0;
}

export function coversReplicas(policies: Policies): boolean {
  return [...policies.values()].some(({ policy }) => affectsReplicas(policy));
}

function affectsReplicas({ pin, replication, writeReplicas }: PathPolicy): boolean {
  return (pin ?? replication ?? writeReplicas) !== undefined;
}
