/** Checks mounts, workers, counters, write-back operations, garbage and lineages. Pure. */
import type { DataPolicyId, InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import type { Schema } from "../../lib/codec/schema.ts";
import * as keys from "../state/core/keys.ts";
import * as model from "../state/core/model.ts";
import * as treeOpModel from "../state/core/records/tree-ops.ts";
import * as lineageModel from "../state/core/records/lineage.ts";
import * as writebackModel from "../state/core/records/writeback.ts";
import { baseVersion } from "../../rpc/protocol/conflicts.ts";
import { type CheckContext, facts, recordOf, formatKey } from "./check-context.ts";
import type { CheckName } from "../../rpc/protocol/fsck-items.ts";
import { isMove } from "../state/core/op-queries.ts";
import { contention } from "../state/directory-leases/bans.ts";
import { leaseSummary } from "../state/directory-leases/table.ts";
import { ctimeRow } from "../state/writeback/ctime-records.ts";
import { conditionalWrites, type ConditionalWrite } from "../state/writeback/reserved-entries.ts";
import { joinedHost, storedJoinTokens } from "../../rpc/protocol/hosts.ts";
import { indexParts, type Totals } from "../../rpc/protocol/data-sets.ts";
import { revocations } from "../../rpc/protocol/revocations.ts";
import { sumAll } from "../../data-sets/totals.ts";
import { type IndexBuild, indexBuild } from "../state/core/index-rows.ts";

/** Schemas of the `meta/` rows. */
const metaSchemas: ReadonlyMap<string, Schema<unknown>> = new Map<string, Schema<unknown>>([
  [keys.clusterKey, model.cluster],
  [keys.termsKey, model.terms],
  [keys.clockKey, model.stateClock],
  [keys.clockStopsKey, model.clockStops],
  [keys.configurationKey, model.storedConfiguration],
  [keys.mountIdsKey, model.mountIds],
  [keys.inodeCountKey, model.count],
  [keys.treeKey, model.tree],
  [keys.leaseSummaryKey, leaseSummary],
  [keys.contentionKey, contention],
  [keys.conditionalWritesKey, conditionalWrites],
  [keys.syncIntervalsKey, model.count],
  [keys.revocationsKey, revocations],
  [keys.joinTokensKey, storedJoinTokens],
  [keys.ttlClockKey, model.stateClock],
  [keys.treeOpIdsKey, treeOpModel.treeOpIds],
  [keys.dataPolicyIdsKey, treeOpModel.dataPolicyIds],
  ...Object.values(keys.counterKeys).map((key) => [key, model.storedId] as const),
]);

export class TableRows {
  readonly #context: CheckContext;
  readonly #meta = new Map<string, unknown>();
  readonly #greatest = new Map<keys.CounterName, number>();
  /** Queued operations of each mount. */
  readonly #queued = new Map<MountId, number>();
  /** The rows of indexes, each with the totals of its parts. */
  readonly #indexRows = new Map<string, Totals | undefined>();
  readonly #builds = new Map<string, IndexBuild | undefined>();
  readonly #policies: DataPolicyId[] = [];
  /** Per UUID, the indexed worker id minus the id in the worker record. Zero if they agree. */
  readonly #uuids = new Map<string, number>();

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** Checks a row of meta/, mount/, worker/, uuid/ or datapolicy/. */
  small(table: number, key: string, value: Uint8Array): void {
    if (table === 0) this.#metaRow(key, value);
    else if (table === 1) this.#mountRow(key, value);
    else if (table === 2) this.#workerRow(key, value);
    else if (table === 4) this.#policyRow(key, value);
    else {
      const id = recordOf(this.#context, model.storedId, key, value);
      if (id !== undefined) this.#addUuid(key, id);
    }
  }

  user(key: string, value: Uint8Array): void {
    const name = recordOf(this.#context, model.account, key, value)?.user.name;
    if (name !== undefined) this.#checkKey(key, keys.userKey(name), `user "${name}"`);
  }

  host(key: string, value: Uint8Array): void {
    const name = recordOf(this.#context, joinedHost, key, value)?.name;
    if (name !== undefined) this.#checkKey(key, keys.hostKey(name), `host "${name}"`);
  }

  /** Checks the row of a generation, a build or a build's result. Call `endIndexes` last. */
  indexRow(isBuild: boolean, key: string, value: Uint8Array): void {
    if (isBuild) return void this.#builds.set(key, recordOf(this.#context, indexBuild, key, value));
    const parts = recordOf(this.#context, indexParts, key, value);
    this.#indexRows.set(key, parts && sumAll(parts));
  }

  endIndexes(): void {
    const rows = this.#indexRows;
    for (const { id, root, index, immutable } of this.#context.tables.mounts.values()) {
      const report = (is: string, wanted: string) =>
        this.#report("mounts", `mount ${id}`, is, wanted);
      if ((index === undefined) === (immutable === true))
        report("is only half a data set", "an index if and only if it is immutable");
      if (index === undefined || index.origin !== undefined) continue;
      const build = this.#builds.get(keys.indexBuildKey(id));
      if (!this.#builds.delete(keys.indexBuildKey(id)) && index.requested > index.ended)
        report("has a sync without a build", "a build");
      for (let number = 0; number < (build?.results ?? 0); number++) {
        if (rows.delete(keys.indexResultKey(id, number))) continue;
        report(`lacks result ${number} of its build`, `${build!.results} results`);
        break;
      }
      for (const { number, first, rows: count, digest, damage } of index.generations) {
        const subject = `generation ${number} of mount ${id}`;
        if (damage) this.#report("lost", subject, "has a damaged index", "a readable one", root);
        const found = rows.get(keys.generationKey(first));
        rows.delete(keys.generationKey(first));
        if (found?.rows !== count || found.digest !== digest)
          report(`lacks the parts of generation ${number}`, `parts with ${count} rows`);
      }
    }
    for (const key of [...rows.keys(), ...this.#builds.keys()])
      this.#report("mounts", `row ${formatKey(key)}`, "belongs to no data set", "no such row");
    rows.clear();
    this.#builds.clear();
  }

  ctimes(key: string, value: Uint8Array): void {
    recordOf(this.#context, ctimeRow, key, value);
  }

  abandonedWrite(key: string, value: Uint8Array): void {
    recordOf(this.#context, model.abandonedWrite, key, value);
  }

  derivedId(key: string, value: Uint8Array): void {
    const id = recordOf(this.#context, model.derivedId, key, value)?.id;
    if (id !== undefined) this.#checkKey(key, keys.derivedIdKey(id), `the derived id ${id}`);
  }

  #metaRow(key: string, value: Uint8Array): void {
    const schema = metaSchemas.get(key);
    if (schema === undefined) {
      this.#report("row", `row ${formatKey(key)}`, "has an unknown key", "none");
      return;
    }
    const record = recordOf(this.#context, schema, key, value);
    if (record !== undefined) this.#meta.set(key, record);
    if (key === keys.clusterKey && record !== undefined) {
      this.#context.tables.blockSizeBytes = (record as model.Cluster).blockSizeBytes;
    }
    if (key === keys.treeOpIdsKey)
      this.#context.tables.treeOps = (record ?? []) as treeOpModel.TreeOpIds;
    if (key === keys.treeKey) this.#context.tables.tree = record as model.Tree | undefined;
  }

  #mountRow(key: string, value: Uint8Array): void {
    const mount = recordOf(this.#context, model.mount, key, value);
    if (mount === undefined) return;
    const { mounts, mountRoots, covered } = this.#context.tables;
    this.#see("Mount", mount.id);
    this.#checkKey(key, keys.mountKey(mount.id), `mount id ${mount.id}`);
    if (mountRoots.has(mount.root)) {
      this.#report(
        "mounts",
        `mount ${mount.id}`,
        `shares root ${mount.root} with another mount`,
        "a unique root",
      );
    }
    mounts.set(mount.id, mount);
    mountRoots.add(mount.root);
    if (mount.covered !== undefined) covered.add(mount.covered);
    if (mount.kept !== undefined) covered.add(mount.kept);
  }

  #workerRow(key: string, value: Uint8Array): void {
    const worker = recordOf(this.#context, model.worker, key, value);
    if (worker === undefined) return;
    this.#see("Worker", worker.id);
    this.#context.tables.workers.add(worker.id);
    if (worker.state === "live") this.#context.tables.live.add(worker.id);
    this.#checkKey(key, keys.workerKey(worker.id), `worker id ${worker.id}`);
    if (worker.state !== "gone") this.#addUuid(keys.workerUuidKey(worker.uuid), 0 - worker.id);
  }

  #policyRow(key: string, value: Uint8Array): void {
    const id = keys.firstIdOf(key) as DataPolicyId;
    this.#see("DataPolicy", id);
    this.#policies.push(id);
    recordOf(this.#context, treeOpModel.dataPolicy, key, value);
    if (keys.dataPolicyKey(id) === key) return;
    this.#report(
      "row",
      `row ${formatKey(key)}`,
      "has a malformed migration policy key",
      "a single id",
    );
  }

  /** Checks that a record is stored under the key that its id implies. */
  #checkKey(key: string, expected: string, id: string): void {
    if (key === expected) return;
    this.#report("row", `row ${formatKey(key)}`, `records ${id}`, "the id in its key");
  }

  #addUuid(key: string, id: number): void {
    this.#uuids.set(key, (this.#uuids.get(key) ?? 0) + id);
  }

  /**
   * Checks the stored mount, migration policy and worker ids against the rows seen by `small()`.
   */
  endSmall(): void {
    const { mounts, workers } = this.#context.tables;
    const listed = (this.#meta.get(keys.mountIdsKey) ?? []) as readonly MountId[];
    const same = listed.length === mounts.size && listed.every((id) => mounts.has(id));
    if (!same) {
      const wanted = [...mounts.keys()].join(", ");
      this.#report("mounts", "the list of mounts", `is ${listed.join(", ")}`, wanted);
    }
    const policies = (this.#meta.get(keys.dataPolicyIdsKey) ?? []) as readonly DataPolicyId[];
    if (policies.join() !== this.#policies.join()) {
      const wanted = this.#policies.join(", ");
      this.#report(
        "operations",
        "the list of migration policies",
        `is ${policies.join(", ")}`,
        wanted,
      );
    }
    const last = this.#next("Worker");
    for (let id = 1; id < last; id++) {
      if (workers.has(id as WorkerId)) continue;
      this.#report("counters", `worker ${id}`, "has no row", "a row for every allocated id");
    }
  }

  /** Records a row of lineage/, ufsop/, tombstone/ or arrival/ for cross-checking. */
  queue(table: number, key: string, value: Uint8Array): void {
    const { known } = this.#context;
    if (table === 0) {
      const id = keys.lineageOfKey(key);
      this.#see("Lineage", id);
      const lineage = recordOf(this.#context, lineageModel.lineage, key, value);
      if (lineage === undefined) return;
      known.add(facts.lineage(id));
    } else if (table === 1) {
      const op = recordOf(this.#context, writebackModel.writebackOp, key, value);
      if (op !== undefined) this.#operation(key, op);
    } else if (table === 2) {
      known.add(facts.tombstone(keys.firstIdOf(key) as InodeId, keys.nameOfTombstone(key)));
    } else {
      known.add(facts.arrival(keys.firstIdOf(key) as InodeId, keys.nameOfArrival(key)));
    }
  }

  /** Checks that a row of base/ or conflict/ can be decoded. */
  ufsName(table: number, key: string, value: Uint8Array): void {
    if (table === 0) recordOf(this.#context, baseVersion, key, value);
    else recordOf(this.#context, writebackModel.conflict, key, value);
  }

  #operation(key: string, op: writebackModel.WritebackOp): void {
    const { known } = this.#context;
    this.#see("WritebackOp", op.id);
    this.#queued.set(op.mountId, (this.#queued.get(op.mountId) ?? 0) + 1);
    this.#checkKey(key, keys.writebackOpKey(op.mountId, op.id), `operation id ${op.id}`);
    const { action } = op;
    if (action.kind === "migrate" || action.kind === "restore") {
      const { filesInTransit } = this.#context.tables;
      filesInTransit.set(action.treeOp, (filesInTransit.get(action.treeOp) ?? 0) + 1);
    }
    const reserved = this.#meta.get(keys.conditionalWritesKey) as ConditionalWrite[] | undefined;
    if (op.isConditional === true && reserved?.some((each) => each.op === op.id) !== true) {
      this.#report("writeback", `operation ${op.id}`, "is conditional", "a reserved name");
    }
    if (action.inode !== undefined) known.add(facts.op(op.id, action.inode));
    if ("replaces" in action && action.replaces !== undefined) {
      known.add(facts.op(op.id, action.replaces));
    }
    if (isMove(op)) known.add(facts.queuedMove(keys.ufsMoveKey(op.mountId, op.id)));
    const { tombstone, arrival } = op;
    if (tombstone !== undefined)
      known.add(facts.tombstoneOf(op.id, tombstone.directory, tombstone.name));
    if (arrival !== undefined) known.add(facts.arrivalOf(op.id, arrival.directory, arrival.name));
  }

  /** The names and operations in such a row need not exist any more. */
  leftPlaces(key: string, value: Uint8Array): void {
    recordOf(this.#context, model.leftPlaces, key, value);
  }

  /**
   * Checks that an entry in the index of pending UFS moves refers to a queued write-back operation.
   */
  moveIndexRow(key: string): void {
    const { known } = this.#context;
    known.add(facts.indexedMove(key));
    if (known.has(facts.queuedMove(key))) return;
    this.#report("writeback", `row ${formatKey(key)}`, "indexes no queued move", "no such row");
  }

  /**
   * Second pass: cross-checks queued write-back operations (ufsop/) with the markers for names that
   * they will remove from the UFS (tombstone/) or create there (arrival/).
   */
  queueAgain(table: number, key: string, value: Uint8Array): void {
    const { known } = this.#context;
    if (table === 0) {
      const op = recordOf(this.#context, writebackModel.writebackOp, key, value);
      const subject = `operation ${formatKey(key)}`;
      const indexKey =
        op !== undefined && isMove(op) ? keys.ufsMoveKey(op.mountId, op.id) : undefined;
      if (indexKey !== undefined && !known.has(facts.indexedMove(indexKey))) {
        this.#report("writeback", subject, "is missing from the index of moves", "an index row");
      }
      const { tombstone, arrival } = op ?? {};
      if (
        tombstone !== undefined &&
        !known.has(facts.tombstone(tombstone.directory, tombstone.name))
      ) {
        const is = `removes ${formatKey(tombstone.name)} from the UFS, but the name is not hidden`;
        this.#report("writeback", subject, is, "a tombstone", tombstone.directory);
      }
      if (arrival !== undefined && !known.has(facts.arrival(arrival.directory, arrival.name))) {
        const is = `creates ${formatKey(arrival.name)} in the UFS, but the name is not marked as pending`;
        this.#report("writeback", subject, is, "an arrival", arrival.directory);
      }
      return;
    }
    const op = recordOf(this.#context, model.storedId, key, value);
    const directory = keys.firstIdOf(key) as InodeId;
    const isArrival = table === 2;
    const name = isArrival ? keys.nameOfArrival(key) : keys.nameOfTombstone(key);
    const fact = isArrival ? facts.arrivalOf : facts.tombstoneOf;
    if (op === undefined || known.has(fact(op, directory, name))) return;
    const is = `${isArrival ? "awaits creation" : "is hidden"} by operation ${op}`;
    this.#report("writeback", `name ${formatKey(name)}`, is, "a queued operation", directory);
  }

  /** Checks each mount's queue length after all rows have been passed to `queueAgain`. */
  endQueues(): void {
    const { mounts } = this.#context.tables;
    for (const { id, pendingOps } of mounts.values()) {
      const queued = this.#queued.get(id) ?? 0;
      if (pendingOps === queued) continue;
      this.#report(
        "writeback",
        `mount ${id}`,
        `records ${pendingOps} pending operations`,
        `${queued}`,
      );
    }
    for (const [id, count] of this.#queued) {
      if (mounts.has(id)) continue;
      this.#report(
        "writeback",
        `mount ${id}`,
        `does not exist, but has ${count} operations`,
        "none",
      );
    }
  }

  /**
   * Remembers an entry of the garbage collection queue, if the current pass covers its inode. The
   * inode checks use these entries to detect leaks.
   */
  garbage(key: string): void {
    const { known, part, parts } = this.#context;
    const garbage = keys.parseGarbageKey(key);
    if (garbage === undefined) {
      this.#report(
        "row",
        `row ${formatKey(key)}`,
        "has a malformed garbage key",
        "a time, an inode id and a write id",
      );
    } else if (garbage.inode % parts === part) {
      known.add(facts.garbage(garbage.inode, garbage.writeId));
    }
  }

  /**
   * Remembers a staging/ row, which locates unpersisted data spilled to the UFS. The row may
   * outlive its block file, so a missing block file is not reported.
   */
  staging(key: string, value: Uint8Array): void {
    const { inode, writeId } = keys.blockFileOfKey(key);
    const row = recordOf(this.#context, model.staging, key, value);
    if (row !== undefined) this.#context.known.add(facts.staging(inode, writeId, row.path));
  }

  /**
   * Remembers an index row for cross-checking. dirty/ lists the block files that each worker must
   * retain, and short/ lists those with too few replicas.
   */
  holderIndexRow(kind: "dirty" | "short", key: string): void {
    const { inode, writeId } = keys.blockFileOfKey(key);
    this.#context.relation.add(facts[kind](keys.firstIdOf(key) as WorkerId, inode, writeId), 1);
  }

  /** The number of inodes that the state claims to have. */
  get statedInodes(): number {
    return (this.#meta.get(keys.inodeCountKey) ?? 0) as number;
  }

  /** Checks the inode count, id counters and worker UUID index after all rows are read. */
  counters(inodes: number, greatest: Partial<Record<keys.CounterName, number>>): void {
    const count = this.statedInodes;
    if (count !== inodes) {
      this.#report("counters", "the number of inodes", `is ${count}`, `${inodes}`);
    }
    for (const name of Object.keys(keys.counterKeys) as keys.CounterName[]) {
      const taken = Math.max(greatest[name] ?? 0, this.#greatest.get(name) ?? 0);
      if (this.#next(name) > taken) continue;
      const subject = `the next id (${keys.counterKey(name)})`;
      this.#report(
        "counters",
        subject,
        `is ${this.#next(name)}`,
        `more than ${taken}, which is taken`,
      );
    }
    for (const [key, difference] of this.#uuids) {
      if (difference === 0) continue;
      this.#report(
        "counters",
        `row ${formatKey(key)}`,
        "points to no worker with that UUID",
        "one",
      );
    }
  }

  #next(name: keys.CounterName): number {
    return (this.#meta.get(keys.counterKey(name)) ?? 1) as number;
  }

  #see(name: keys.CounterName, id: number): void {
    this.#greatest.set(name, Math.max(this.#greatest.get(name) ?? 0, id));
  }

  #report(check: CheckName, subject: string, is: string, wanted: string, inode?: InodeId): void {
    this.#context.report({ check, inode, subject, is, wanted });
  }
}
