/**
 * Finds what the symbolic links of a tree lead to outside it, with this client's rights. That takes a walk,
 * so it has a limit. Data jobs follow links themselves, and have none (master/tree-ops/links.ts).
 */
import pMap from "p-map";
import { toWeirError, undefinedOn } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import {
  leadsAbove,
  oneSkipped,
  reasonToSkip,
  type SkippedLink,
  type SkippedLinks,
  sumSkipped,
} from "../../rpc/protocol/links.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { directoryPages } from "../metadata/directory-pages.ts";
import type { Paths } from "../paths.ts";

export interface WalkLimits {
  /** A directory counts as `entriesPerDirectory`. */
  readonly maxEntries: number;
  /** `stale` lists directories without a sync with the UFS. */
  readonly consistency: "stale" | "linearizable";
}

export interface LinkTargets {
  readonly hasLinks: boolean;
  /** The files and directories that links lead to, each with the first such link. */
  readonly targets: readonly (Link & { readonly status: FileStatus })[];
  /** The files at and below the targets, each counted once, and their size. */
  readonly files: number;
  readonly bytes: number;
  readonly skipped: SkippedLinks | undefined;
  /** False if the walk has reached its limit, or could not list a directory. */
  readonly complete: boolean;
}

type Link = Omit<SkippedLink, "reason">;

interface Reached {
  readonly path: string;
  readonly status: FileStatus;
}

/** Listing a directory takes a request, and perhaps one to the UFS. */
export const entriesPerDirectory = 50;
const requestsAtOnce = 16;
const pageLimit = 1000;

export const noTargets: LinkTargets = {
  hasLinks: false,
  targets: [],
  files: 0,
  bytes: 0,
  skipped: undefined,
  complete: true,
};

export function linkTargets(paths: Paths, top: Reached, limits: WalkLimits): Promise<LinkTargets> {
  return top.status.kind === "directory"
    ? new Walk(paths, limits).run(top)
    : Promise.resolve(noTargets);
}

/** Returns the link without a target at which a missing path ends, if that is why it is missing. */
export async function danglingLinkOn(paths: Paths, path: string): Promise<Link | undefined> {
  for (const names = path.split("/").filter(Boolean); names.length > 0; names.pop()) {
    const at = `/${names.join("/")}`;
    const status = await paths.stat(at, { follow: false }).catch(undefinedOn("NotFound"));
    if (status === undefined) continue;
    const isDangling =
      status.kind === "symlink" && !(await paths.stat(at).catch(undefinedOn("NotFound")));
    return isDangling ? { path: at, target: status.target! } : undefined;
  }
  return undefined;
}

class Walk {
  readonly #paths: Paths;
  readonly #limits: WalkLimits;
  readonly #seen = new Set<InodeId>();
  /** Those that are not followed yet. */
  readonly #links: Link[] = [];
  readonly #totals = { files: 0, bytes: 0, complete: true };
  #skipped: SkippedLinks | undefined;
  #entries = 0;

  constructor(paths: Paths, limits: WalkLimits) {
    this.#paths = paths;
    this.#limits = limits;
  }

  async run(top: Reached): Promise<LinkTargets> {
    await this.#walk([top]);
    // Whether a target is outside the tree is known only once all of that was seen.
    if (this.#links.length === 0 || this.#isExhausted)
      return { ...noTargets, complete: this.#totals.complete };
    this.#totals.files = this.#totals.bytes = 0;
    const [ancestors, targets] = [await this.#ancestorsOf(top), [] as (Link & Reached)[]];
    while (this.#links.length > 0 && !this.#isExhausted) {
      const resolved = await pMap(this.#links.splice(0), (link) => this.#resolve(link), {
        concurrency: requestsAtOnce,
      });
      for (const each of resolved.flat()) {
        const { inode, kind } = each.status;
        if (this.#seen.has(inode) || (kind !== "file" && kind !== "directory")) continue;
        if (ancestors.has(inode)) this.#skip(each, leadsAbove);
        else {
          targets.push(each);
          await this.#walk([each]);
        }
      }
    }
    return { hasLinks: true, targets, skipped: this.#skipped, ...this.#totals };
  }

  get #isExhausted(): boolean {
    return this.#entries > this.#limits.maxEntries;
  }

  async #walk(start: readonly Reached[]): Promise<void> {
    for (let level = start.filter((each) => this.#note(each)); level.length > 0;)
      level = (
        await pMap(level, (each) => this.#list(each), { concurrency: requestsAtOnce })
      ).flat();
  }

  /** Counts an entry. Returns whether it is a directory that must be listed. */
  #note({ path, status: { inode, kind, size, target } }: Reached): boolean {
    if (this.#seen.has(inode)) return false;
    this.#seen.add(inode);
    this.#entries += kind === "directory" ? entriesPerDirectory : 1;
    this.#totals.complete &&= !this.#isExhausted;
    if (kind === "symlink") this.#links.push({ path, target: target! });
    if (kind === "file") {
      this.#totals.files++;
      this.#totals.bytes += size;
    }
    return kind === "directory";
  }

  /** Notes a directory's entries, and returns its subdirectories. */
  async #list({ path, status: { inode: directory } }: Reached): Promise<Reached[]> {
    const request = {
      directory,
      namesOnly: true,
      consistency: this.#limits.consistency,
      limit: pageLimit,
    };
    const [below, prefix] = [[] as Reached[], path.endsWith("/") ? path : `${path}/`];
    if (this.#isExhausted) return below;
    try {
      for await (const { entries } of directoryPages((after) =>
        this.#paths.read(masterApi.list, { ...request, after }),
      )) {
        const reached = entries.map(({ name, status }) => ({ path: prefix + name, status }));
        below.push(...reached.filter((each) => this.#note(each)));
        if (this.#entries > this.#limits.maxEntries) break;
      }
    } catch {
      this.#totals.complete = false;
    }
    return below;
  }

  async #resolve(link: Link): Promise<(Link & Reached)[]> {
    try {
      return [{ ...link, status: await this.#paths.stat(link.path) }];
    } catch (thrown) {
      const { code, message } = toWeirError(thrown, "Cannot follow it");
      this.#skip(link, reasonToSkip(code) ?? message);
      return [];
    }
  }

  async #ancestorsOf({ path, status }: Reached): Promise<Set<InodeId>> {
    const ancestors = new Set<InodeId>();
    for (let [above, { inode }] = [path, status]; inode !== rootInodeId && !ancestors.has(inode);) {
      ancestors.add(inode);
      ({ inode } = await this.#paths.stat((above += "/..")));
    }
    return ancestors.add(rootInodeId);
  }

  #skip({ path, target }: Link, reason: string): void {
    this.#skipped = sumSkipped(this.#skipped, oneSkipped({ path, target, reason }));
  }
}
