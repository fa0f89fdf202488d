/** Usage of directories and policies on paths, for whoever works with paths. Paths are latin1 strings. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { type FileReplicas, type InodeUsage, wholeUsage } from "../../rpc/protocol/namespace.ts";
import {
  type EffectivePolicy,
  noPolicy,
  type PathPolicy,
  type PolicyKey,
} from "../../rpc/protocol/path-policy.ts";
import type { Paths } from "../paths.ts";

/** A policy that somebody set, and where. */
export interface SetPolicy {
  readonly inode: InodeId;
  /** Empty: what has the policy is being removed. */
  readonly path: string;
  readonly policy: PathPolicy;
}

export interface TtlClock {
  readonly trusted: boolean;
  readonly driftMs: number;
  readonly toleranceMs: number;
}

/** How old what is known of a directory may get, in milliseconds (-1: as old as it likes), and how old it is. */
export interface SyncIntervalInfo {
  readonly intervalMs: number;
  /** The path that it is set on, or whose mount has it; undefined: the configuration says so. */
  readonly setOn: string | undefined;
  readonly ageMs: number | undefined;
}

const pageLimit = 500;

export class PathPolicies {
  readonly #paths: Paths;

  constructor(paths: Paths) {
    this.#paths = paths;
  }

  /** What lies below a directory, as it is kept up to date: nothing is walked. Of a file, the file. */
  async usage(path: string): Promise<InodeUsage> {
    const { inode } = await this.#paths.stat(path);
    const [found] = await this.usageOf([inode]);
    if (found !== undefined) return found;
    throw new WeirError("NotFound", `Cannot count "${path}": it was removed meanwhile`);
  }

  /** As `usage`, of up to 1,000 inodes; those that are gone are left out. */
  async usageOf(inodes: readonly InodeId[]): Promise<readonly InodeUsage[]> {
    const request = { inodes, consistency: "linearizable" } as const;
    const { usages } = await this.#paths.read(masterApi.usageOf, request);
    return usages.map((each) => ({ ...each, usage: wholeUsage(each.usage) }));
  }

  /**
   * What is said for the path itself, and what holds there with where it is said; of a file with content also how many
   * workers have it.
   */
  async get(
    path: string,
  ): Promise<{ own: PathPolicy; effective: EffectivePolicy; replicas?: FileReplicas | undefined }> {
    const { inode } = await this.#paths.stat(path);
    const request = { inode, consistency: "linearizable" } as const;
    return await this.#paths.read(masterApi.policyOf, request);
  }

  /** Files that have fewer copies than they are to have: how many, and up to 1,000 of them. For the superuser. */
  async short(): Promise<Infer<typeof masterApi.underReplicatedPaths.response>> {
    return await this.#paths.read(masterApi.underReplicatedPaths, { limit: 1000 });
  }

  /** Sets the given keys; the others stay as they are. @throws WeirError `NotDirectory`: only those are listed in a store */
  async set(path: string, policy: Partial<PathPolicy>): Promise<void> {
    const { inode, kind } = await this.#paths.stat(path);
    if (policy.syncIntervalMs !== undefined && kind !== "directory") {
      throw new WeirError(
        "NotDirectory",
        `Cannot set the sync interval of "${path}": it is a ${kind}, wanted a directory`,
      );
    }
    await this.#paths.execute(
      { kind: "setPathPolicy", inode, policy: { ...noPolicy, ...policy } },
      `Cannot set the policy of "${path}"`,
    );
  }

  /** Takes keys away; without any, all. */
  async clear(path: string, keys: readonly PolicyKey[] = []): Promise<void> {
    const { inode } = await this.#paths.stat(path);
    await this.#paths.execute(
      { kind: "clearPathPolicy", inode, keys },
      `Cannot clear the policy of "${path}"`,
    );
  }

  /** All paths that have a policy of their own, in the order of their inodes, page by page. */
  async *all(): AsyncGenerator<SetPolicy> {
    let after: InodeId | undefined;
    for (;;) {
      const request = { after, limit: pageLimit };
      const page = await this.#paths.read(masterApi.policies, request);
      for (const each of page.policies) {
        yield each;
        after = each.inode;
      }
      if (!page.more || page.policies.length === 0) return;
    }
  }

  /** How far the clock that times to live go by has moved from the cluster's own, and whether it is trusted. */
  async clock(): Promise<TtlClock> {
    return await this.#paths.read(masterApi.ttlClock, {});
  }

  /** Takes the present time as the right one: what is over by it is deleted. */
  async acceptClock(): Promise<void> {
    const command = { kind: "setTtlClock", accept: true } as const;
    await this.#paths.execute(command, "Cannot accept the clock");
  }

  /** Says how old what is known of a directory and all below may get; undefined leaves it to those above. */
  async setSyncInterval(path: string, intervalMs: number | undefined): Promise<void> {
    if (intervalMs === undefined) await this.clear(path, ["syncIntervalMs"]);
    else await this.set(path, { syncIntervalMs: intervalMs });
  }

  async syncInterval(path: string): Promise<SyncIntervalInfo> {
    const { inode: directory } = await this.#paths.stat(path);
    const found = await this.#paths.read(masterApi.syncInterval, { directory });
    const { intervalMs, from: inode, ageMs } = found;
    const setOn =
      inode === undefined ? undefined : (await this.#paths.read(masterApi.pathOf, { inode })).path;
    return { intervalMs, setOn, ageMs };
  }
}
