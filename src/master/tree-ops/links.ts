/**
 * Follows the symbolic links that a load, replicate or free job meets, with its caller's rights. All that
 * a link leads to is the work of that one entry, so a new leader repeats it whole. Targets in a data set go
 * to the workers, which have its index (worker/data-sets/links.ts).
 *
 * Invariants
 * 1. A file is processed once, unless the leader changes: by the job's own walk if that selects it, and
 *    otherwise for the first link that reaches it.
 * 2. A link that cannot be followed is reported, and is no failure. Many trees have such links, as every
 *    Python environment does.
 */
import { setImmediate } from "node:timers/promises";
import pMap from "p-map";
import { Claims } from "../../lib/collections/claims.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { Slots } from "../../lib/slots.ts";
import { currentName, generationNamed, splitStablePath } from "../../lib/stable-paths.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { FilesDone } from "../../rpc/protocol/leader-commands.ts";
import {
  leadsAbove,
  type LeavingLink,
  oneSkipped,
  reasonToSkip,
  type SkippedLink,
} from "../../rpc/protocol/links.ts";
import {
  noFiles,
  runOnLinkTargets,
  type ShareJob,
  type ShareJobOptions,
  sumFiles,
} from "../data-sets/share-job.ts";
import { namePages } from "../reads/listings.ts";
import { pathBetween } from "../reads/tree-walk.ts";
import type { Inode } from "../state/core/model.ts";
import {
  type Found,
  inodeOf,
  isDataSetRoot,
  isWithin,
  may,
  mountOf,
  pathOf,
  primaryLinkOf,
} from "../state/core/queries.ts";
import type { PathOptions } from "../state/namespace/path-walk.ts";
import type { LoadAttributes } from "../ufs-sync/attributes.ts";

const linksAtOnce = 256;
const filesAtOnce = 256;
const namesPerPage = 500;
/** As many links as Linux follows in one path. */
const maxHops = 40;

export interface LinkOptions extends ShareJobOptions {
  /** Loads a directory's entries from the UFS. */
  readonly load: (directory: InodeId, signal: AbortSignal) => Promise<void>;
  readonly loadAttributes: LoadAttributes;
  /** Resolves a path, and loads the names on it from the UFS. */
  readonly resolve: (path: string, options: PathOptions, signal: AbortSignal) => Promise<Found>;
}

/** A job's glob filter: which paths match, and which directories are worth descending into. */
export interface Selection {
  readonly matches: (path: string) => boolean;
  readonly mayContainMatch: (directory: string) => boolean;
}

export interface LinkedJob extends Pick<ShareJob, "id" | "job" | "caller"> {
  readonly root: InodeId;
  readonly selection: Selection;
  readonly signal: AbortSignal;
}

/** Applies the job's action to a file. Never rejects. */
export type ProcessFile = (inode: InodeId) => Promise<FilesDone>;

/** The work on one entry of the job. */
interface Attempt {
  readonly claim: (key: InodeId | string) => boolean;
  readonly process: ProcessFile;
  /** How often the chain of links has left a data set. */
  readonly hops?: number;
}

interface Link extends Omit<SkippedLink, "reason"> {
  /** The directory that is, or contains, the link. */
  readonly directory: InodeId;
  /** The path that the job's pattern sees. */
  readonly selected: string;
}

/** The link targets that will be sent to the workers of a data set together. */
interface Batch {
  readonly links: (Link & { readonly key: string })[];
  readonly done: ReturnType<typeof runOnLinkTargets>;
}

export class LinkFollower {
  readonly #options: LinkOptions;
  readonly #job: LinkedJob;
  readonly #claims = new Claims<InodeId | string, InodeId | string>();
  readonly #slots = new Slots(linksAtOnce);
  readonly #batches = new Map<string, Batch>();
  /** One batch runs at a time, which keeps the job within its rate limit and its cache space. */
  readonly #batchTurns = new Slots(1);

  constructor(options: LinkOptions, job: LinkedJob) {
    this.#options = options;
    this.#job = job;
  }

  /** Processes what a link of the tree leads to. `selected` is its path below the job's root. Never rejects. */
  follow(link: InodeId, selected: string, process: ProcessFile): Promise<FilesDone> {
    const attempt = { claim: this.#claims.begin(link), process };
    return this.#slots.run(() => this.#visit(link, selected, attempt));
  }

  /** Like `follow`, for links that leave the data set at `root`. */
  async followLeaving(root: InodeId, links: readonly LeavingLink[], process: ProcessFile) {
    const follow = (link: LeavingLink) => {
      const claim = this.#claims.begin(`${root} ${link.key}`);
      return this.#leave(root, link, { claim, process });
    };
    return sumFiles(await pMap(links, follow, { concurrency: linksAtOnce }));
  }

  /** Processes an entry of any kind. */
  async #visit(id: InodeId, selected: string, attempt: Attempt): Promise<FilesDone> {
    const { reader } = this.#options;
    const [inode, entry] = [inodeOf(reader, id), primaryLinkOf(reader, id)];
    if (inode === undefined || entry === undefined) return noFiles;
    const { target = "" } = inode;
    const link = { path: pathOf(reader, id) ?? "", target, directory: entry.parent, selected };
    const work =
      inode.kind === "symlink"
        ? this.#resolve(link, entry.name, attempt)
        : this.#reach(inode, link, attempt);
    return await this.#reporting(link, work);
  }

  #leave(root: InodeId, { path, target, selected, outside }: LeavingLink, attempt: Attempt) {
    const link = { path, target, directory: root, selected };
    return this.#reporting(
      link,
      this.#resolve(link, outside.startsWith("/") ? outside : `../${outside}`, attempt),
    );
  }

  async #reporting(link: Link, work: Promise<FilesDone>): Promise<FilesDone> {
    try {
      return await work;
    } catch (thrown) {
      const { code, message } = toWeirError(thrown, "Cannot follow a link");
      return failed(link.directory, code, message);
    }
  }

  async #resolve(link: Link, path: string, attempt: Attempt): Promise<FilesDone> {
    const { caller, signal, selection } = this.#job;
    if (!selection.matches(link.selected) && !selection.mayContainMatch(link.selected))
      return noFiles;
    signal.throwIfAborted();
    const start = path.startsWith("/") ? undefined : link.directory;
    const found = await this.#options.resolve(path, { caller, start, follow: true }, signal);
    if (found.found) return await this.#reach(found.inode, link, attempt);
    if (found.indexed === undefined) return skipped(link, reasonToSkip(found.code)!);
    const { root, rest } = found.indexed;
    const { reader } = this.#options;
    // A lookup needs only the right to enter the root, but its index shows all names.
    if (!may(reader, caller, root, permission.read | permission.execute)) return denied(link);
    const stable = splitStablePath(rest);
    if (stable === undefined)
      return await this.#inDataSet(root.id, { ...link, key: rest }, attempt);
    const generations = mountOf(reader, root.mountId)?.index?.generations ?? [];
    const generation = generationNamed(generations, stable.name ?? currentName);
    if (generation === undefined) return skipped(link, reasonToSkip("NotFound")!);
    const earlier = generation === generations.at(-1) ? undefined : generation.first;
    return await this.#inDataSet(root.id, { ...link, key: stable.rest ?? "" }, attempt, earlier);
  }

  async #reach(inode: Inode, link: Link, attempt: Attempt): Promise<FilesDone> {
    const { reader } = this.#options;
    const { root, job, caller, selection } = this.#job;
    const { id, kind } = inode;
    if (kind === "file") {
      if (!selection.matches(link.selected) || this.#isWalked(id) || !attempt.claim(id))
        return noFiles;
      const needed = job.what === "free" ? permission.write : permission.read;
      return may(reader, caller, inode, needed) ? await attempt.process(id) : denied(link);
    }
    if (kind !== "directory" || !selection.mayContainMatch(link.selected)) return noFiles;
    if (id !== root && isWithin(reader, root, id)) return skipped(link, leadsAbove);
    const isWalked =
      job.pattern === undefined && job.range === undefined && isWithin(reader, id, root);
    if (isWalked || !attempt.claim(id)) return noFiles;
    if (!may(reader, caller, inode, permission.read | permission.execute)) return denied(link);
    if (isDataSetRoot(reader, inode))
      return await this.#inDataSet(id, { ...link, key: "" }, attempt);
    return await this.#walk(inode, link.selected, attempt);
  }

  /** Returns whether the job's own walk selects a file. */
  #isWalked(file: InodeId): boolean {
    const [{ reader }, { root, selection }] = [this.#options, this.#job];
    return (
      isWithin(reader, file, root) &&
      selection.matches(pathBetween(reader, root, file).slice(0, -1))
    );
  }

  async #walk({ id, loaded }: Inode, selected: string, attempt: Attempt): Promise<FilesDone> {
    const [{ reader, load, loadAttributes }, { signal }] = [this.#options, this.#job];
    if (!loaded) await load(id, signal);
    let files = noFiles;
    for await (const page of namePages(reader, id, namesPerPage)) {
      await loadAttributes(
        page.map(({ child }) => child),
        signal,
      );
      // Only files run concurrently, or the concurrency would multiply with the depth.
      for (const [isFile, entries] of Map.groupBy(page, ({ kind }) => kind === "file")) {
        const done = await pMap(
          entries,
          ({ child, name }) => this.#visit(child, `${selected}/${name}`, attempt),
          {
            concurrency: isFile ? filesAtOnce : 1,
            signal,
          },
        );
        files = sumFiles([files, ...done]);
      }
    }
    return files;
  }

  /**
   * Has the workers process a path in a data set, or in its generation that begins at the id `earlier`.
   * The first link of a batch gets its whole result.
   */
  async #inDataSet(
    root: InodeId,
    link: Batch["links"][number],
    attempt: Attempt,
    earlier?: InodeId,
  ): Promise<FilesDone> {
    const { hops = 0 } = attempt;
    // With `a -> /set/a/x`, the path grows with every round, so no claim ever repeats.
    if (hops > maxHops) return skipped(link, reasonToSkip("InvalidArgument")!);
    const batch = `${root} ${earlier}`;
    // Two data sets may have links to each other.
    if (!attempt.claim(`${batch}/${link.key}`)) return noFiles;
    const known = this.#batches.get(batch);
    if (known !== undefined) {
      known.links.push(link);
      await known.done.catch(() => undefined);
      return noFiles;
    }
    const [{ reader }, { signal, ...job }, links] = [this.#options, this.#job, [link]];
    const above =
      earlier === undefined && isWithin(reader, root, job.root)
        ? pathBetween(reader, job.root, root)
        : undefined;
    const done = this.#batchTurns.run(async () => {
      await setImmediate();
      this.#batches.delete(batch);
      return await runOnLinkTargets(
        this.#options,
        { ...job, directory: root, above, after: earlier?.toString() },
        links,
        signal,
      );
    });
    this.#batches.set(batch, { links, done });
    const { files, leaving } = await done;
    const outside = await pMap(
      leaving,
      (each) => this.#leave(root, each, { ...attempt, hops: hops + 1 }),
      {
        concurrency: 1,
      },
    );
    return sumFiles([files, ...outside]);
  }
}

function failed(inode: InodeId, code: string, detail: string): FilesDone {
  return { ...noFiles, matched: 1, failed: 1, failures: [{ inode, code, detail }] };
}

function skipped({ path, target }: Link, reason: string): FilesDone {
  return { ...noFiles, skippedLinks: oneSkipped({ path, target, reason }) };
}

function denied(link: Link): FilesDone {
  return skipped(link, reasonToSkip("PermissionDenied")!);
}
