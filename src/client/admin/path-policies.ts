/** Directory usage and path policies. Paths are latin1 strings. */
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId, rootInodeId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type FileAction, fileActions } from "../../rpc/protocol/master/paths.ts";
import { type FileReplicas, type InodeUsage, wholeUsage } from "../../rpc/protocol/namespace.ts";
import {
  type EffectivePolicy,
  noPolicy,
  type PathPolicy,
  type PolicyKey,
  type PolicySources,
} from "../../rpc/protocol/path-policy.ts";
import type { ShareInfo } from "../../rpc/protocol/types/cache-shares.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { pinFor, pinSourcesOf, setPinSources } from "../../rpc/inode-rules/pin-sources.ts";
import {
  entriesPerDirectory,
  linkTargets,
  type LinkTargets,
  noTargets,
  type WalkLimits,
} from "../by-path/link-targets.ts";
import { PathOperations } from "../paths.ts";
import { ownPinOf, type PinnedLinks, pinTargets, unpinTargets } from "./link-pins.ts";

/** An explicitly set policy and its path. */
export interface SetPolicy {
  readonly inode: InodeId;
  /** Empty if the inode is being removed. */
  readonly path: string;
  readonly policy: PathPolicy;
}

export interface PoliciesOfPath {
  readonly own: PathPolicy;
  readonly effective: EffectivePolicy;
  /** The owners' pins and minimum replica counts that have no effect, for lack of a share of the cache. */
  readonly inactive: PolicySources;
  /** Only for a file that is not empty. */
  readonly replicas?: FileReplicas | undefined;
}

export interface TtlClock {
  readonly trusted: boolean;
  readonly driftMs: number;
  readonly toleranceMs: number;
}

/** A directory's metadata sync interval (-1: never resync) and the age of its metadata. */
export interface SyncIntervalInfo {
  readonly intervalMs: number;
  /** The path or mount that sets the interval; undefined if it comes from the configuration. */
  readonly setOn: string | undefined;
  readonly ageMs: number | undefined;
}

const pageLimit = 500;
/** Setting a pin should take seconds at most. */
const pinWalk: WalkLimits = { maxEntries: 100_000, consistency: "linearizable" };

export class PathPolicies extends PathOperations {
  /** Returns the usage of a file or tree from maintained counters, without walking it. */
  async usage(path: string): Promise<InodeUsage> {
    const { inode } = await this.paths.stat(path);
    const [found] = await this.usageOf([inode]);
    if (found !== undefined) return found;
    throw new WeirError("NotFound", `Cannot get the usage of "${path}": it was removed`);
  }

  /** Like `usage`, for up to 1,000 inodes. Omits deleted ones. */
  async usageOf(inodes: readonly InodeId[]): Promise<readonly InodeUsage[]> {
    const request = { inodes, consistency: "linearizable" } as const;
    const { usages } = await this.paths.read(masterApi.usageOf, request);
    return usages.map((each) => ({ ...each, usage: wholeUsage(each.usage) }));
  }

  /**
   * Returns what the symbolic links of a tree lead to outside it, which `usage` leaves out. That takes a
   * walk, which is skipped if the counters show that it would exceed its limit.
   */
  async linkTargets(path: string, limits: WalkLimits): Promise<LinkTargets> {
    const status = await this.paths.stat(path);
    const [found] = status.kind === "directory" ? await this.usageOf([status.inode]) : [];
    const { files = 0, directories = 0 } = found?.usage ?? {};
    if (files + entriesPerDirectory * directories > limits.maxEntries)
      return { ...noTargets, complete: false };
    return await linkTargets(this.paths, { path, status }, limits);
  }

  async get(path: string): Promise<PoliciesOfPath> {
    const { inode } = await this.paths.stat(path);
    const request = { inode, consistency: "linearizable" } as const;
    const { shareSource, effective, ...found } = await this.paths.read(masterApi.policyOf, request);
    const share = shareSource === undefined ? [] : [{ ...shareSource, key: "cacheShare" as const }];
    const sources = [...effective.sources, ...share];
    return { ...found, effective: { ...effective, sources }, inactive: found.inactive ?? [] };
  }

  /** Returns the shares of the cache whose paths the caller may know, sorted by path. */
  async shares(): Promise<ShareInfo[]> {
    const { shares } = await this.paths.read(masterApi.cacheShares, {});
    // Deleted directories come last, because paths start with a slash.
    return shares.toSorted(({ path: a = "~" }, { path: b = "~" }) => (a < b ? -1 : Number(a > b)));
  }

  /** Lists the actions on a path that can succeed now. Masters of format 17 exclude none. */
  async allowedActions(path: string): Promise<readonly FileAction[]> {
    const { inode } = await this.paths.stat(path);
    const asked = this.paths.read(masterApi.allowedActions, { inode });
    const { actions = fileActions } = (await asked.catch(undefinedOn("NotSupported"))) ?? {};
    return fileActions.filter((each) => actions.includes(each));
  }

  /** Counts under-replicated files and lists up to 1,000 of them. Superuser only. */
  async listUnderReplicated(): Promise<Infer<typeof masterApi.underReplicatedPaths.response>> {
    return await this.paths.read(masterApi.underReplicatedPaths, { limit: 1000 });
  }

  /**
   * Sets only the given keys. A pin also pins what the tree's symbolic links now lead to, and the result
   * names the links that it has not followed.
   * @throws WeirError `NotDirectory` for a sync interval on a file
   */
  async set(
    path: string,
    policy: Partial<PathPolicy>,
    { followsLinks = true } = {},
  ): Promise<PinnedLinks | undefined> {
    const { inode, kind } = await this.paths.stat(path);
    if (isDataSetId(inode)) {
      const hint = "set it on the mount point, or mount this directory as a data set of its own";
      const reason = `policies apply to a data set as a whole; ${hint}`;
      throw new WeirError("InvalidArgument", `Cannot set the policy of "${path}": ${reason}`);
    }
    if (policy.syncIntervalMs !== undefined && kind !== "directory") {
      throw new WeirError(
        "NotDirectory",
        `Cannot set the sync interval of "${path}": it is a ${kind}, expected a directory`,
      );
    }
    const before = policy.pin && (await ownPinOf(this.paths, inode));
    const pin =
      policy.pin && pinFor(inode, policy.pin.medium, [...pinSourcesOf(inode, before), inode]);
    await this.paths.execute(
      { kind: "setPathPolicy", inode, policy: { ...noPolicy, ...policy, pin } },
      `Cannot set the policy of "${path}"`,
    );
    if (pin === undefined || !followsLinks || kind !== "directory" || inode === rootInodeId)
      return undefined;
    const found = await this.linkTargets(path, pinWalk);
    const links = await pinTargets(this.paths, { source: inode, pin }, found);
    // An owner may not list policies. The old targets stay pinned until the tree is unpinned.
    if (before !== undefined && before.needsShare !== true && found.complete) {
      const kept = new Set([inode, ...found.targets.map(({ status }) => status.inode)]);
      await unpinTargets(this.paths, inode, this.all(), kept);
    }
    return links;
  }

  /** Clears the given keys, or all keys if none are given. A pin goes from the targets of links too. */
  async clear(path: string, keys: readonly PolicyKey[] = []): Promise<void> {
    const { inode, kind } = await this.paths.stat(path);
    const operation = `Cannot clear the policy of "${path}"`;
    const clearsPin = !isDataSetId(inode) && (keys.length === 0 || keys.includes("pin"));
    const pin = clearsPin ? await ownPinOf(this.paths, inode) : undefined;
    await this.paths.execute({ kind: "clearPathPolicy", inode, keys }, operation);
    const sources = pinSourcesOf(inode, pin);
    if (!sources.includes(inode)) return;
    const others = sources.filter((each) => each !== inode);
    if (others.length > 0)
      await this.paths.execute(setPinSources(inode, pin?.medium, others), operation);
    // An owner may not list policies, so the leader unpins the targets (master/gc/link-pins.ts).
    if (kind === "directory" && pin?.needsShare !== true)
      await unpinTargets(this.paths, inode, this.all());
  }

  /** Yields all explicitly set policies, in inode order, starting after the inode `start`. */
  async *all(start?: InodeId): AsyncGenerator<SetPolicy> {
    const pages = pagesOf(
      (after: InodeId | undefined = start) =>
        this.paths.read(masterApi.policies, { after, limit: pageLimit }),
      ({ policies, more }) => (more ? policies.at(-1)?.inode : undefined),
    );
    for await (const { policies } of pages) yield* policies;
  }

  /**
   * Returns whether the masters trust the wall clock, and how far it has drifted from the cluster's
   * own clock. TTL expiry pauses after a clock jump, so that files do not expire early.
   */
  async clock(): Promise<TtlClock> {
    return await this.paths.read(masterApi.ttlClock, {});
  }

  /** Tells the masters to trust the current wall clock time, so that TTL expiry resumes. */
  async acceptClock(): Promise<void> {
    const command = { kind: "setTtlClock", accept: true } as const;
    await this.paths.execute(command, "Cannot confirm the leader's clock for TTL expiry");
  }

  async syncInterval(path: string): Promise<SyncIntervalInfo> {
    const { inode: directory } = await this.paths.stat(path);
    const found = await this.paths.read(masterApi.syncInterval, { directory });
    const { intervalMs, from: inode, ageMs } = found;
    const setOn =
      inode === undefined ? undefined : (await this.paths.read(masterApi.pathOf, { inode })).path;
    return { intervalMs, setOn, ageMs };
  }
}
