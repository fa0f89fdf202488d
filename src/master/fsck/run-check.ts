/**
 * Runs a rate-limited fsck over a metadata snapshot, and looks up the path of each affected inode.
 */
import { hasCode } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { decode } from "../../lib/codec/schema.ts";
import { inodeKey, parentKey } from "../state/core/keys.ts";
import * as model from "../state/core/model.ts";
import type { KeyRange, KeyValue } from "../metastore/types.ts";
import type { Finding, FsckProgress } from "../../rpc/protocol/fsck-items.ts";
import { localCorruptionHint, hints, type Found } from "./finding.ts";
import { groupOf, type CheckPass, StateCheck, type StateCheckOptions } from "./state-check.ts";

/** An immutable snapshot of the state. */
export interface RowSource {
  /** Log index of the snapshot. */
  readonly index: number;
  /** Yields pages of rows in key order. */
  rows(range: KeyRange): AsyncIterable<readonly KeyValue[]>;
  /** Yields all rows. @throws WeirError `Corrupt` at the end if the state hash does not match */
  chunks?(): AsyncIterable<Uint8Array>;
}

export interface RunOptions {
  readonly source: RowSource;
  /** Called with the number of rows just read. Resolves when reading may continue. */
  readonly rateLimit: (rows: number) => Promise<void>;
  readonly holders?: StateCheckOptions["holders"];
  /** Maximum number of findings returned. The rest are only counted. */
  readonly limit: number;
}

export interface CheckResult {
  readonly findings: readonly Finding[];
  /** Total number of findings, including those beyond the limit. */
  readonly found: number;
  readonly inodes: number;
  /** Rows read, summed over all passes. */
  readonly rows: number;
}

/** Rows between calls to `rateLimit`, about a millisecond of work. */
const rowsPerStep = 250;
/** Rows between progress reports. */
const rowsPerProgress = 50_000;
const bytesPerProgress = 16 * 1024 * 1024;
/** Maximum depth for path resolution. Deeper inodes are reported without a path. */
const maxDepth = 256;

/** Runs the check, periodically yielding its progress. */
export async function* runCheck(options: RunOptions): AsyncGenerator<FsckProgress, CheckResult> {
  const { source, limit } = options;
  const listed: Found[] = [];
  let found = 0;
  const report = (each: Found) => {
    found++;
    if (listed.length < limit) listed.push(each);
  };
  const check = new StateCheck({ index: source.index, holders: options.holders, report });
  let rows = 0;
  let reported = 0;
  for (const pass of check.passes()) {
    if (pass === undefined) {
      await options.rateLimit(0);
      continue;
    }
    for await (const count of read(source, pass)) {
      rows += count;
      await options.rateLimit(count);
      if (rows - reported < rowsPerProgress) continue;
      reported = rows;
      yield check.progress;
    }
  }
  yield* verifyChecksum(options, report, check.progress);
  const findings: Finding[] = [];
  for (const each of listed) {
    const { inode } = each;
    const path = inode === undefined ? undefined : await pathOf(source, inode);
    findings.push({ ...each, inode, path, hint: each.hint ?? hints[each.check] });
  }
  return { findings, found, inodes: check.inodeCount, rows };
}

/**
 * Checks that the snapshot's rows match its state hash. Meanwhile yields the unchanged `progress`
 * repeatedly, to show the client that the check is still running.
 */
async function* verifyChecksum(
  { source, rateLimit }: RunOptions,
  report: (found: Found) => void,
  progress: FsckProgress,
): AsyncGenerator<FsckProgress, void> {
  let unreportedBytes = 0;
  try {
    for await (const chunk of source.chunks?.() ?? []) {
      await rateLimit(0);
      unreportedBytes += chunk.length;
      if (unreportedBytes < bytesPerProgress) continue;
      unreportedBytes = 0;
      yield progress;
    }
  } catch (thrown) {
    if (!hasCode(thrown, "Corrupt")) throw thrown;
    const is = "has missing or altered rows";
    const wanted = "rows that match the state hash";
    report({
      check: "row",
      subject: "the state",
      is,
      wanted,
      hint: localCorruptionHint,
    });
  }
}

interface Head {
  readonly range: number;
  readonly pages: AsyncIterator<readonly KeyValue[]>;
  page: readonly KeyValue[];
  index: number;
  /**
   * The id that follows the table prefix in the current row's key, such as an inode id. It is the
   * sort key for merging the rows of several tables.
   */
  group: string;
}

/**
 * Reads all key ranges of a pass, merged by id, and calls `pass.row` for each row. Periodically
 * yields the number of rows read since the last yield.
 */
async function* read(source: RowSource, pass: CheckPass): AsyncGenerator<number, void> {
  let heads: Head[] = [];
  for (const [range, each] of pass.ranges.entries()) {
    const pages = source.rows(each)[Symbol.asyncIterator]();
    const head: Head = { range, pages, page: [], index: 0, group: "" };
    if (await advance(head)) heads.push(head);
  }
  let count = 0;
  try {
    while (heads.length > 0) {
      let min = heads[0]!;
      for (const head of heads) if (head.group < min.group) min = head;
      const [key, value] = min.page[min.index]!;
      pass.row(min.range, key, value);
      min.index++;
      if (min.index < min.page.length) min.group = groupOf(min.page[min.index]![0]);
      else if (!(await advance(min))) heads = heads.filter((head) => head !== min);
      if (++count < rowsPerStep) continue;
      yield count;
      count = 0;
    }
    yield count;
  } finally {
    for (const { pages } of heads) await pages.return?.();
  }
}

/** Loads the next page. Returns false at the end. */
async function advance(head: Head): Promise<boolean> {
  for (;;) {
    const next = await head.pages.next();
    if (next.done === true) return false;
    if (next.value.length === 0) continue;
    head.page = next.value;
    head.index = 0;
    head.group = groupOf(next.value[0]![0]);
    return true;
  }
}

/** Returns the path of an inode's first hard link, or undefined if it is unreachable. */
async function pathOf(source: RowSource, inode: InodeId): Promise<string | undefined> {
  const parts: string[] = [];
  let at = inode;
  for (let depth = 0; at !== rootInodeId; depth++) {
    const link = depth < maxDepth ? await firstLink(source, at) : undefined;
    if (link === undefined) return undefined;
    parts.push(link.name);
    at = link.parent;
  }
  return `/${parts.reverse().join("/")}`;
}

async function firstLink(source: RowSource, inode: InodeId): Promise<model.Link | undefined> {
  try {
    const own = await valueOf(source, inodeKey(inode));
    const link = own === undefined ? undefined : decode(model.inode, own, "inode").link;
    if (link !== undefined) return link;
    const several = await valueOf(source, parentKey(inode));
    return several === undefined ? undefined : decode(model.links, several, "links")[0];
  } catch {
    // The corrupt row is reported by another check. Here it only means that the path is unknown.
    return undefined;
  }
}

async function valueOf(source: RowSource, key: string): Promise<Uint8Array | undefined> {
  for await (const page of source.rows({ from: key, to: `${key}\0` })) {
    for (const [found, value] of page) if (found === key) return value;
  }
  return undefined;
}
