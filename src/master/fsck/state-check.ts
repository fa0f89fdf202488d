/**
 * Checks the consistency of all metadata in several passes, each in key order. It keeps only a few
 * numbers in memory per directory and per queued item. It does no I/O: the caller reads the key
 * ranges that each pass asks for.
 *
 * The rows of one inode or session are checked together as they are read. Data stored in two
 * places, such as a table and its index, is compared by summing hashes (`Relation`). Only a
 * mismatch needs an extra pass.
 *
 * Nothing is repaired, because only committed commands may change the replicated state.
 */
import { everything, type KeyRange, prefixRange } from "../metastore/types.ts";
import { type CheckContext, formatKey } from "./check-context.ts";
import { DirectoryTree } from "./directory-tree.ts";
import { FactSet } from "./fact-set.ts";
import type { Found } from "./finding.ts";
import { type Holders, InodeRows, inodeTables } from "./inode-rows.ts";
import { InputRows, inputTables } from "./input-rows.ts";
import { checkCodeRow, codeTables } from "./code-rows.ts";
import { describeDifferences } from "./differences.ts";
import { checkMultipartRow, multipartTables, noteUploadRow } from "./multipart-rows.ts";
import { OutputRows, outputTables } from "./output-rows.ts";
import { Relation } from "./relation.ts";
import { SessionRows, sessionTables } from "./session-rows.ts";
import { TableRows } from "./table-rows.ts";
import { TreeOpRows, treeOpTables } from "./tree-op-rows.ts";
import type { FsckProgress } from "../../rpc/protocol/fsck-items.ts";
import { DirectoryLeaseRows, directoryLeaseTables } from "./directory-lease-rows.ts";
import {
  checkKeptUsageRow,
  checkUnlinkedUsageRow,
  checkTrashExpiryRow,
  checkTrashRow,
  checkTrashedFileRow,
} from "./retention-rows.ts";

/**
 * One scan over several key ranges. `row` receives their rows merged by the first id in the key, so
 * all rows of one inode, for example, arrive together. Ties follow the order of `ranges`.
 */
export interface CheckPass {
  readonly ranges: readonly KeyRange[];
  row(range: number, key: string, value: Uint8Array): void;
}

export interface StateCheckOptions {
  /** Log index of the state being checked. */
  readonly index: number;
  readonly report: (found: Found) => void;
  /**
   * Tells which dirty replicas the workers really have. If omitted, each live worker is assumed to
   * have all those that the metadata assigns to it.
   */
  readonly holders?: Holders | undefined;
  /** Maximum entries of the garbage collection queue to load at once. Default: 4,000,000. */
  readonly maxGarbage?: number;
  /** Number of hash buckets used to compare tables with their indexes (see `Relation`). */
  readonly buckets?: number;
}

/** All key prefixes of the state, in order. */
const keyPrefixes = [
  "abandoned/",
  "answers/",
  "arrival/",
  "ban/",
  "banned/",
  "base/",
  "blockFile/",
  "clearing/",
  ...codeTables,
  "compact/",
  "conflict/",
  "ctimes/",
  "datapolicy/",
  "derivedid/",
  "dirbelow/",
  "dirheld/",
  "dirholder/",
  "dirlease/",
  "dirmark/",
  "dirnode/",
  "dirsessions/",
  "dirty/",
  "diruser/",
  "draft/",
  "edge/",
  "extent/",
  "extents/",
  "garbage/",
  "generation/",
  "host/",
  "indexbuild/",
  "indexresult/",
  "inode/",
  "inputgc/",
  "inputpage/",
  "jobName/",
  "jobVersions/",
  "keptAttempts/",
  "keptUsage/",
  "lease/",
  "lineage/",
  "lock/",
  "locker/",
  "meta/",
  "mount/",
  "outputCharge/",
  "outputEntry/",
  "outputTree/",
  "outputUsage/",
  "outputWork/",
  "parent/",
  "policy/",
  "reading/",
  "recall/",
  "reserved/",
  "result/",
  "retained/",
  "runTag/",
  "session/",
  "sessions/",
  "short/",
  "sparse/",
  "staging/",
  "superseded/",
  "tombstone/",
  "trash/",
  "trashExpiry/",
  "trashedFile/",
  "treedir/",
  "treeop/",
  "ufsmove/",
  "ufsop/",
  "ufsplace/",
  "unlinkedUsage/",
  ...multipartTables,
  "user/",
  "uuid/",
  "worker/",
  "xattr/",
] as const;

export class StateCheck {
  readonly #options: StateCheckOptions;
  readonly #context: CheckContext;
  readonly #tree = new DirectoryTree();
  readonly #inodes: InodeRows;
  readonly #sessions: SessionRows;
  readonly #treeOps: TreeOpRows;
  readonly #tables: TableRows;

  constructor(options: StateCheckOptions) {
    this.#options = options;
    this.#context = {
      index: options.index,
      tables: {
        blockSizeBytes: 0,
        mounts: new Map(),
        mountRoots: new Set(),
        covered: new Set(),
        workers: new Set(),
        live: new Set(),
        treeOps: [],
        filesInTransit: new Map(),
        tree: undefined,
        uploadKeys: new Set(),
      },
      relation: new Relation(options.buckets),
      known: new FactSet(),
      parts: 1,
      part: 0,
      mode: "check",
      report: (found) => {
        if (this.#context.mode !== "collect") options.report(found);
      },
    };
    this.#inodes = new InodeRows(this.#context, this.#tree, options.holders);
    this.#sessions = new SessionRows(this.#context);
    this.#treeOps = new TreeOpRows(this.#context);
    this.#tables = new TableRows(this.#context);
  }

  get progress(): FsckProgress {
    return { inodes: this.#inodes.count, totalInodes: this.#tables.statedInodes };
  }

  get inodeCount(): number {
    return this.#inodes.count;
  }

  /** Yields the passes to run, in order. Yields undefined to let the caller pause. */
  *passes(): Generator<CheckPass | undefined, void> {
    const tables = this.#tables;
    yield this.#unknownRows();
    yield passOver(["meta/", "mount/", "worker/", "uuid/", "datapolicy/"], (table, key, value) => {
      tables.small(table, key, value);
    });
    tables.endSmall();
    yield passOver(["lineage/", "ufsop/", "tombstone/", "arrival/"], (table, key, value) => {
      tables.queue(table, key, value);
    });
    yield passOver(["ufsmove/"], (_table, key) => tables.moveIndexRow(key));
    yield passOver(["ufsop/", "tombstone/", "arrival/"], (table, key, value) => {
      tables.queueAgain(table, key, value);
    });
    tables.endQueues();
    yield passOver(["ufsplace/"], (_, key, value) => tables.leftPlaces(key, value));
    yield passOver(["staging/"], (_, key, value) => tables.staging(key, value));
    yield passOver(["base/", "conflict/"], (table, key, value) => {
      tables.ufsName(table, key, value);
    });
    yield passOver(["ctimes/"], (_, key, value) => tables.ctimes(key, value));
    yield passOver(["abandoned/"], (_, key, value) => tables.abandonedWrite(key, value));
    yield passOver(["derivedid/"], (_, key, value) => tables.derivedId(key, value));
    yield passOver(["user/"], (_, key, value) => tables.user(key, value));
    for (const [table, prefix] of ["generation/", "indexbuild/", "indexresult/"].entries())
      yield passOver([prefix], (_, key, value) => tables.indexRow(table === 1, key, value));
    tables.endIndexes();
    yield passOver(["host/"], (_, key, value) => tables.host(key, value));
    yield passOver(["sessions/"], (_, key, value) => this.#sessions.countRow(key, value));
    yield passOver(["reserved/"], (_, key, value) => this.#sessions.reservationRow(key, value));
    const leases = new DirectoryLeaseRows(this.#context);
    yield passOver(directoryLeaseTables, (table, key, value) => leases.row(table, key, value));
    leases.end();
    yield* this.#outputs();
    yield passOver(["upload/", "uploadLease/"], (...row) => noteUploadRow(this.#context, ...row));
    yield passOver(["trashedFile/"], (_, key, value) =>
      checkTrashedFileRow(this.#context, key, value),
    );
    yield* this.#inodePasses();
    yield* this.#others();
    this.#sessions.checkCounts();
    this.#sessions.checkReservations();
    yield passOver(treeOpTables, (table, key, value) => this.#treeOps.row(table, key, value));
    this.#treeOps.endAll();
    yield* this.#globalChecks();
    yield* this.#differences();
  }

  /** Returns a pass that reports rows with an unknown key prefix. */
  #unknownRows(): CheckPass {
    const ranges: KeyRange[] = [];
    let { from } = everything;
    for (const prefix of keyPrefixes) {
      const known = prefixRange(prefix);
      if (from < known.from) ranges.push({ from, to: known.from });
      from = known.to;
    }
    ranges.push({ from, to: everything.to });
    return {
      ranges,
      row: (_, key) => {
        const subject = `row ${formatKey(key)}`;
        const is = "has an unknown key";
        this.#context.report({ check: "row", subject, is, wanted: "none" });
      },
    };
  }

  /**
   * Yields the passes over the per-inode tables. If the garbage collection queue is too large for
   * memory, it is split by inode id and the passes are repeated for each part.
   */
  *#inodePasses(): Generator<CheckPass, void> {
    const context = this.#context;
    const { maxGarbage = 4_000_000 } = this.#options;
    let count = 0;
    yield passOver(["garbage/"], () => {
      count++;
    });
    context.parts = Math.max(1, Math.ceil(count / maxGarbage));
    for (context.part = 0; context.part < context.parts; context.part++) {
      context.mode = context.part === 0 ? "check" : "garbage";
      if (context.part > 0) context.known = new FactSet();
      yield passOver(["garbage/"], (_, key) => this.#tables.garbage(key));
      yield this.#inodePass();
      this.#inodes.end();
    }
    context.mode = "check";
  }

  #inodePass(): CheckPass {
    return passOver(inodeTables, (table, key, value) => this.#inodes.row(table, key, value));
  }

  *#outputs(): Generator<CheckPass, void> {
    const outputs = new OutputRows(this.#context);
    yield passOver(outputTables, (table, key, value) => outputs.row(table, key, value));
    outputs.end();
  }

  *#others(): Generator<CheckPass, void> {
    const inputs = new InputRows(this.#context);
    yield passOver(inputTables, (table, key, value) => inputs.row(table, key, value));
    inputs.end();
    yield passOver(codeTables, (...row) => checkCodeRow(this.#context, ...row));
    yield passOver(multipartTables, (...row) => checkMultipartRow(this.#context, ...row));
    yield passOver(["unlinkedUsage/"], (_, key, value) =>
      checkUnlinkedUsageRow(this.#context, key, value),
    );
    yield passOver(["keptUsage/"], (_, key, value) => checkKeptUsageRow(this.#context, key, value));
    yield passOver(["trash/"], (_, key, value) => checkTrashRow(this.#context, key, value));
    yield passOver(["trashExpiry/"], (_, key) => checkTrashExpiryRow(this.#context, key));
    yield passOver(sessionTables, (table, key, value) => this.#sessions.row(table, key, value));
    this.#sessions.end();
    yield passOver(["dirty/", "short/"], (table, key) => {
      this.#tables.holderIndexRow(table === 0 ? "dirty" : "short", key);
    });
  }

  /** Runs the checks that need all rows to have been read. */
  *#globalChecks(): Generator<undefined, void> {
    this.#tables.counters(this.#inodes.count, {
      Inode: Math.max(this.#inodes.greatestId, this.#sessions.greatestReservedId),
      TreeOp: this.#treeOps.greatestId,
    });
    this.#inodes.counts();
    for (const id of this.#tree.unreached()) {
      yield undefined;
      if (id === undefined) continue;
      const parent = this.#tree.parentOf(id);
      const isPresent = parent !== undefined && this.#tree.has(parent);
      const is = isPresent
        ? "is unreachable from any root"
        : `has parent ${parent ?? "none"}, which is not a directory`;
      const subject = `directory ${id}`;
      this.#context.report({
        check: "tree",
        inode: id,
        subject,
        is,
        wanted: "a path from the root",
      });
    }
    for (const found of this.#tree.tooLow()) {
      yield undefined;
      if (found === undefined) continue;
      const { id, height, wanted } = found;
      const is = `records a subtree height of ${height} path bytes`;
      this.#context.report({
        check: "tree",
        inode: id,
        subject: `directory ${id}`,
        is,
        wanted: `${wanted} or more`,
      });
    }
  }

  /** If indexes and primary records disagree, yields extra passes to find the differing rows. */
  *#differences(): Generator<CheckPass, void> {
    const context = this.#context;
    const { differing, left } = context.relation.collect();
    if (differing === 0) return;
    context.mode = "collect";
    yield* this.#outputs();
    yield this.#inodePass();
    this.#inodes.end();
    yield* this.#others();
    context.mode = "check";
    for (const found of describeDifferences(context.relation.differences()))
      this.#context.report(found);
    if (left === 0) return;
    this.#context.report({
      check: "names",
      subject: "names, holders, leases, holds and totals",
      is: `differ in about ${left} more places`,
      wanted: "none: fix the reported findings first",
    });
  }
}

function passOver(prefixes: readonly string[], row: CheckPass["row"]): CheckPass {
  return { ranges: prefixes.map(prefixRange), row };
}

/**
 * Returns the id that follows a key's table prefix. Rows of several tables are merged by this id.
 */
export function groupOf(key: string): string {
  const at = key.indexOf("/") + 1;
  return key.slice(at, at + 8);
}
