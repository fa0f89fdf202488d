/** The records of data sets. The row `generation/<first>` lists the parts of a generation's index. */
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  boolean,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import {
  generation,
  indexSource,
  indexWork,
  totalsFields,
} from "../../../rpc/protocol/data-sets.ts";
import { inodeId, mountId } from "../../../rpc/protocol/ids.ts";

export const mountIndex = struct({
  /** In the order in which they were last current. */
  generations: list(generation),
  /** The source of the next build. */
  source: optional(indexSource),
  /** The number of syncs that were requested, and the number that have ended. */
  requested: unsigned(),
  ended: unsigned(),
  /** Why the last build has failed. */
  error: optional(text),
  /**
   * For a mounted generation: the one that it shows. Its own has other inode ids and no row, and only
   * the original's revision and damage count.
   */
  origin: optional(struct({ mount: mountId, first: inodeId })),
  /** The highest number that any generation had at the last rollback. */
  lastNumber: fieldSince(18, unsigned()),
  /** `requested` at the last rollback. */
  rolledBackAt: fieldSince(18, unsigned()),
});
export type MountIndex = Infer<typeof mountIndex>;

/** `indexbuild/<mount>`: the unfinished next generation of a data set. */
export const indexBuild = struct({
  /** The log position at which it began. */
  id: unsigned(),
  /** The value of `requested` at that time. Later requests need another build. */
  requested: unsigned(),
  source: optional(indexSource),
  omitsPrivate: boolean,
  /** The number of the damaged generation that it must reproduce, and the time of that one. */
  repairs: optional(struct({ number: unsigned(), untilMs: unsigned() })),
  /** Either pieces of the source, or key ranges. */
  pending: list(indexWork),
  /**
   * The number of its `indexresult/` rows. Keeping their parts here would rewrite all of them for each
   * new one, which is gigabytes for a large build.
   */
  results: unsigned(),
  /** How many of them come first and hold runs: the rows of the source, sorted within each. */
  sortResults: unsigned(),
  /** Of the parts of the other results. */
  totals: struct(totalsFields),
  skipped: unsigned(),
  hasPrivate: boolean,
  /** The commit that its first task has found. */
  commit: fieldSince(18, text),
});
export type IndexBuild = Infer<typeof indexBuild>;
