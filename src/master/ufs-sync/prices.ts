/**
 * Decides whether to look names up one by one, or to list them. Pure: no I/O and no clock.
 *
 * A lookup is cheap but answers one question. A listing answers thousands, of which a program may
 * never ask a second. So Weir applies the ski rental rule: it looks names up, charges each lookup to
 * the `Account` of a listing that would have answered it, and lists once that account covers the
 * listing's price. A program that reads one file of a bucket never pays for a listing, and one that
 * reads a whole directory wastes no more on lookups than the listing costs.
 *
 * The unit of all costs and prices is one lookup: a request for one name or one small directory.
 * The price `Infinity` rules a listing out. A name or directory is *due* if it is used after two
 * thirds of its sync interval. A program that lists a directory always gets its listing, and a
 * request for a lease never causes one.
 */
import { assert } from "../../lib/assert.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";

/** Names per page of a listing. */
export const pageLength = 1000;
/** A directory with fewer known names gets no ranges, because single lookups are cheap enough. */
export const minRangedNames = 8;
/** Up to this many names, listing all of a directory is cheap. */
export const fewPages = 4 * pageLength;
/** A larger tree is refreshed by its subtrees, or by ranges of names. */
export const maxRefreshedTree = { names: 16_000, directories: 2000 };
/** Any number of objects can be below a directory that is not loaded, so few are tolerated. */
const maxUnloadedShare = 0.1;
/** The first listing of a tree must fit in one message, which limits its pages. */
const treeLoad = { minPrice: 8, pricePerPage: 2, maxPages: 16 };
/** Markers may have to be read, but concurrently and only once. This many count as one page. */
const markersPerPage = 64;
/** Without a recursive listing, each due directory pays for listing this many ahead. */
const directoriesPerLookup = 8;
const maxAccounts = 100_000;

/**
 * The cost of a lookup in a partly listed directory of a bucket; any other lookup costs 1. If the
 * name exists, a further page would have saved little: a bucket lists no attributes, so the name
 * would still take a request and a log entry. The page pays off through names that turn out to be
 * missing, and through files that are read densely enough to prefetch. Each of those adds 1.
 */
export const costOfPartlySavedLookup = 1 / 16;

/** The totals of a tree, without its top directory. */
type TreeSize = Readonly<Record<"files" | "directories" | "unloadedDirectories", number>>;

/**
 * The price of each kind of listing. `listsKeys` is the capability of a bucket. In any other UFS, one
 * page always beats a lookup: it includes its entries' attributes, and a union's lookup takes more
 * requests than its page.
 */
export const prices = {
  /**
   * The first page of an unlisted directory. It is cheap because most directories end there, unless
   * the last one at the same depth did not (`isLargeLevel`).
   */
  firstPage: ({ listsKeys, isLargeLevel }: Record<"listsKeys" | "isLargeLevel", boolean>) =>
    listsKeys ? (isLargeLevel ? 16 : 3) : 1,

  /** Each further page. It creates inodes, so it costs more than a page that confirms them. */
  nextPage: 64,

  /** All further pages, paid by creations. Each must look up whether its name is free. */
  remainingPages: 101,

  /**
   * All of a loaded directory. Up to one page, the price is low even in a bucket, where a lookup
   * needs a second request for the directory's rights.
   */
  directory(names: number, { listsKeys }: { listsKeys: boolean }): number {
    if (names > pageLength) return 16 * Math.ceil(names / pageLength);
    return listsKeys ? Math.ceil((names / pageLength) * 2) : 1;
  },

  /** Dividing a directory into ranges, which reads all its names from the metastore. */
  division: (names: number) => names / fewPages,

  /** A range of known names. A directory's only range may fill less than a page. */
  denseRange: (names = pageLength) => (names / pageLength) * 4,

  /** A range whose page would mostly load names that nobody uses. */
  sparseRange: pageLength,

  /** A page over names that one request replaces or deletes. They are known, so no account is kept. */
  pageForBatch: 8,

  /**
   * The first listing of a whole tree, paid by the subdirectories in use. It is pointless unless it
   * has fewer pages than the tree has directories to list.
   */
  treeLoad(tree: Record<"names" | "markers" | "unloadedDirectories", number>): number {
    const pages = tree.names / pageLength;
    if (pages > treeLoad.maxPages || pages >= tree.unloadedDirectories) return Infinity;
    const requests = Math.max(Math.ceil(pages), pages + tree.markers / markersPerPage);
    return Math.max(treeLoad.minPrice, treeLoad.pricePerPage * requests);
  },

  /** Revalidating a whole tree, paid by its due directories. */
  treeRefresh(tree: TreeSize, how: Record<"isRecursive" | "readsMarkers", boolean>): number {
    const { files, directories, unloadedDirectories } = tree;
    if (directories === 0 || directories > maxRefreshedTree.directories) return Infinity;
    if (files + directories > maxRefreshedTree.names) return Infinity;
    if (unloadedDirectories > maxUnloadedShare * directories) return Infinity;
    const markers = how.readsMarkers ? directories / markersPerPage : 0;
    const further = how.isRecursive ? markers : directories / directoriesPerLookup;
    return 1 + pagesOf(tree) + Math.floor(further);
  },
};

/** Returns the number of pages in the recursive listing of a tree. */
export function pagesOf({ files, directories }: TreeSize): number {
  return Math.ceil((1 + files + directories) / pageLength);
}

/** Returns how many pages of a tree's first listing an account has paid for. */
export function paidTreePages({ balance }: Account): number {
  return Math.min(treeLoad.maxPages, Math.floor(balance / treeLoad.pricePerPage));
}

/** The cost of the lookups that one listing would have saved. */
export class Account {
  #balance = 0;
  /** The cluster time of the first charge, if the account is one that expires. */
  #openedAtMs = 0;
  #payers: Set<string> | undefined;

  get balance(): number {
    return this.#balance;
  }

  /**
   * Empties the account if its first charge precedes `sinceMs`. Call it before each charge to a
   * listing that revalidates: that is good for one sync interval, so lookups that are spread over
   * several intervals must not add up to its price.
   */
  expire(sinceMs: number, nowMs: number): this {
    if (this.#openedAtMs < sinceMs) this.clear();
    if (this.#balance === 0) this.#openedAtMs = nowMs;
    return this;
  }

  /** Adds a cost. A `payer` is charged only once until the account is emptied. */
  charge(cost: number, payer?: string): this {
    assert(cost > 0, "a lookup is free");
    if (payer !== undefined && this.#payers?.has(payer) === true) return this;
    if (payer !== undefined) (this.#payers ??= new Set()).add(payer);
    this.#balance += cost;
    return this;
  }

  /** Returns whether it is time to list. */
  covers(price: number): boolean {
    assert(price >= 0, "a listing has no valid price");
    return this.#balance >= price;
  }

  clear(): void {
    this.#balance = 0;
    this.#payers = undefined;
  }
}

/** The accounts for one kind of listing, by directory. Evicting one only delays its listing. */
export class Ledger {
  readonly accounts = lru<InodeId, Account>(maxAccounts);

  /** Returns a directory's account, which starts empty. */
  open(directory: InodeId): Account {
    const account = this.accounts.get(directory) ?? new Account();
    this.accounts.set(directory, account);
    return account;
  }
}
