/**
 * Measures how much of a file or tree is cached.
 *
 * An exact survey visits every branch of the tree (tree-branches.ts), depth first. A quick one goes level by
 * level, and continues with a sample wherever a level is too wide. Each sampled branch then has the weight
 * of those that it stands for. That technique is known as stochastic enumeration.
 *
 * Invariants
 * 1. The work of a quick survey grows only with the depth of the tree.
 * 2. A survey is no snapshot. Files may be evicted or added while it runs.
 */
import pMap from "p-map";
import { addCount } from "../../lib/collections/counts.ts";
import { sample } from "../../lib/collections/sampling.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { SkippedLinks } from "../../rpc/protocol/links.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { bytesPerCall, pieceBytes, piecesPerCall } from "../../rpc/protocol/master/cache.ts";
import type { Paths } from "../paths.ts";
import {
  type Branch,
  type Division,
  type Listing,
  type Span,
  TreeBranches,
} from "./tree-branches.ts";

export interface CacheSurvey {
  /** The cached percentage of `bytes`, rounded down to a tenth, so that 100 means every byte. */
  readonly percent: number;
  readonly bytes: number;
  /** On at least one worker that responds. Holes in sparse files count as cached. */
  readonly cachedBytes: number;
  readonly files: number;
  readonly bytesByWorker: ReadonlyMap<WorkerId, number>;
  /** Whether the figures come from a sample. */
  readonly isEstimate: boolean;
  /** Their files are missing from the figures. Unlisted ones are not cached. */
  readonly unlistedDirectories: number;
  readonly unreadableDirectories: number;
  /** Outputs of jobs that have yet to succeed. Their size is unknown. */
  readonly uncomputedOutputs: number;
  readonly unresponsiveWorkers: readonly WorkerId[];
  readonly skippedLinks: SkippedLinks | undefined;
}

type Gaps = Pick<
  CacheSurvey,
  "unlistedDirectories" | "unreadableDirectories" | "uncomputedOutputs"
>;

/** Returns whether a survey knows the size of the whole tree. */
export function isComplete(gaps: Gaps): boolean {
  return gaps.unlistedDirectories + gaps.unreadableDirectories + gaps.uncomputedOutputs === 0;
}

export interface SurveyOptions {
  /** `sync` makes the survey exact. */
  readonly listing: Listing;
  /** In [0, 1). The same seed draws the same sample. */
  readonly seed?: number;
  readonly signal?: AbortSignal | undefined;
}

interface Weighted<T = Branch> {
  readonly branch: T;
  readonly weight: number;
}
type Piece = Weighted<Branch & Span>;

/** The branches of each kind that a quick survey divides on one level. */
const width = { names: 256, rows: 256, span: 256, link: 1024 };
/** After this many divisions, the levels of a deep tree become a sixteenth as wide. */
const wideDivisions = 2048;
const maxSampledPieces = 8192;
const divisionsAtOnce = 16;
const callsAtOnce = 4;

/** @throws WeirError as `Paths.stat`; `PermissionDenied` if the top cannot be listed */
export function surveyCache(paths: Paths, path: string, options: SurveyOptions) {
  return new Survey(paths, options).run(path);
}

class Survey {
  readonly #paths: Paths;
  readonly #options: SurveyOptions;
  readonly #tree: TreeBranches;
  readonly #open: Weighted[] = [];
  #pieces: Piece[] = [];
  readonly #found = {
    files: 0,
    unlistedDirectories: 0,
    unreadableDirectories: 0,
    uncomputedOutputs: 0,
  };
  /** Sums the missing bytes, because weighted cached ones would not add up to exactly all. */
  readonly #sums = { bytes: 0, missingBytes: 0 };
  readonly #bytesByWorker = new Map<WorkerId, number>();
  readonly #unresponsive = new Set<WorkerId>();
  #isEstimate = false;

  constructor(paths: Paths, options: SurveyOptions) {
    this.#paths = paths;
    this.#options = options;
    this.#tree = new TreeBranches(paths, options.listing, options.signal);
  }

  async run(path: string): Promise<CacheSurvey> {
    this.#add(await this.#tree.start(path), 1);
    await (this.#options.listing === "sync" ? this.#visitAll() : this.#visitSample());
    await this.#measure(this.#pieces);
    const { files, unlistedDirectories, unreadableDirectories } = this.#found;
    const bytes = Math.round(this.#sums.bytes);
    const cachedBytes = Math.max(0, bytes - Math.ceil(this.#sums.missingBytes));
    const tenths = Math.floor((1000 * cachedBytes) / bytes);
    return {
      percent: bytes === 0 ? (isComplete(this.#found) ? 100 : 0) : tenths / 10,
      bytes,
      cachedBytes,
      files: Math.round(files),
      bytesByWorker: this.#bytesByWorker,
      isEstimate: this.#isEstimate,
      unlistedDirectories: Math.ceil(unlistedDirectories),
      unreadableDirectories: Math.ceil(unreadableDirectories),
      uncomputedOutputs: Math.ceil(this.#found.uncomputedOutputs),
      unresponsiveWorkers: [...this.#unresponsive].sort((a, b) => a - b),
      skippedLinks: this.#tree.skippedLinks,
    };
  }

  async #visitAll(): Promise<void> {
    while (this.#open.length > 0) {
      const isDue = this.#pieces.length >= piecesPerCall;
      const measuring = this.#measure(isDue ? this.#pieces.splice(0) : []);
      await Promise.all([measuring, this.#divide(this.#open.splice(-divisionsAtOnce))]);
    }
  }

  async #visitSample(): Promise<void> {
    for (let divisions = 0; this.#open.length > 0;) {
      const kinds = Map.groupBy(this.#open.splice(0), ({ branch }) => branch.kind);
      const level = [...kinds].flatMap(([kind, all]) =>
        this.#sample(all, width[kind] / (divisions < wideDivisions ? 1 : 16)),
      );
      divisions += level.length;
      await this.#divide(level);
      this.#pieces = this.#sample(this.#pieces, maxSampledPieces);
    }
  }

  #sample<T extends Branch>(all: readonly Weighted<T>[], limit: number): Weighted<T>[] {
    this.#isEstimate ||= all.length > limit;
    const sizeOf = ({ branch, weight }: Weighted) => weight * branch.size;
    const drawn = sample(all, limit, sizeOf, this.#options.seed ?? 0.5);
    return drawn.map(([{ branch, weight }, factor]) => ({ branch, weight: weight * factor }));
  }

  async #divide(all: readonly Weighted[]): Promise<void> {
    const limits = { concurrency: divisionsAtOnce, signal: this.#options.signal };
    const divisions = await pMap(all, ({ branch }) => this.#tree.divide(branch), limits);
    for (const [index, division] of divisions.entries()) this.#add(division, all[index]!.weight);
  }

  #add({ branches, ...counts }: Division, weight: number): void {
    for (const key of ["files", "unlistedDirectories", "unreadableDirectories"] as const)
      this.#found[key] += weight * (counts[key] ?? 0);
    for (const branch of branches) {
      if (branch.kind === "span" && branch.size <= pieceBytes)
        this.#pieces.push({ branch, weight });
      else this.#open.push({ branch, weight });
    }
  }

  async #measure(pieces: readonly Piece[]): Promise<void> {
    await pMap(batchesOf(pieces), (batch) => this.#measureBatch(batch), {
      concurrency: callsAtOnce,
    });
  }

  async #measureBatch(batch: readonly Piece[]): Promise<void> {
    const own = batch.filter(({ branch }) => branch.object === undefined);
    const indexed = batch.filter(({ branch }) => branch.object !== undefined);
    const request = {
      inodes: own.map(({ branch }) => branch.inode),
      offsets: own.map(({ branch }) => branch.offset),
      objects: indexed.map(({ branch: { inode, offset, object } }) => ({
        inode,
        offset,
        ...object!,
      })),
    };
    const found = await this.#paths.read(masterApi.cachedPieces, request, this.#options.signal);
    for (const worker of found.unresponsive) this.#unresponsive.add(worker);
    for (const [index, { weight }] of [...own, ...indexed].entries()) {
      const { bytes = 0, cachedBytes = 0, workers = [] } = found.pieces[index] ?? {};
      if (found.pieces[index]?.isUncomputed === true) this.#found.uncomputedOutputs += weight;
      this.#sums.bytes += weight * bytes;
      this.#sums.missingBytes += weight * (bytes - cachedBytes);
      for (const each of workers) addCount(this.#bytesByWorker, each.worker, weight * each.bytes);
    }
  }
}

function* batchesOf(pieces: readonly Piece[]): Generator<Piece[]> {
  let [batch, bytes] = [[] as Piece[], 0];
  for (const piece of pieces) {
    if (batch.length === piecesPerCall || bytes + piece.branch.size > bytesPerCall) {
      yield batch;
      [batch, bytes] = [[], 0];
    }
    batch.push(piece);
    bytes += piece.branch.size;
  }
  if (batch.length > 0) yield batch;
}
