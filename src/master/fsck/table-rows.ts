/** Looks at the small tables (mounts, workers, counters), and at what waits: side effects, garbage, lineages. Pure. */
import type { DataPolicyId, InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import type { Schema } from "../../lib/codec/schema.ts";
import {
  clockKey,
  clusterKey,
  configurationKey,
  blockFileOfKept,
  type CounterName,
  counterKey,
  dataPolicyIdsKey,
  dataPolicyKey,
  firstIdOf,
  inodeCountKey,
  lineageOfKey,
  mountIdsKey,
  mountKey,
  nameOfArrival,
  nameOfTombstone,
  parseGarbageKey,
  syncIntervalsKey,
  treeKey,
  ttlClockKey,
  treeOpIdsKey,
  ufsMoveKey,
  writebackOpKey,
  workerKey,
  workerUuidKey,
} from "../state/core/keys.ts";
import * as model from "../state/core/model.ts";
import { baseVersion } from "../../rpc/protocol/conflicts.ts";
import { isMove } from "../state/writeback/move-index.ts";
import { type CheckContext, facts, recordOf, shownKey } from "./check-context.ts";
import type { CheckName } from "../../rpc/protocol/fsck-items.ts";

const counterNames: readonly CounterName[] = [
  "Inode",
  "Mount",
  "Worker",
  "Lineage",
  "WritebackOp",
  "TreeOp",
  "DataPolicy",
];

/** Rows of `meta/` and what they hold. */
const metaSchemas: ReadonlyMap<string, Schema<unknown>> = new Map<string, Schema<unknown>>([
  [clusterKey, model.cluster],
  [clockKey, model.stateClock],
  [configurationKey, model.storedConfiguration],
  [mountIdsKey, model.mountIds],
  [inodeCountKey, model.count],
  [treeKey, model.tree],
  [syncIntervalsKey, model.count],
  [ttlClockKey, model.stateClock],
  [treeOpIdsKey, model.treeOpIds],
  [dataPolicyIdsKey, model.dataPolicyIds],
  ...counterNames.map((name): [string, Schema<unknown>] => [counterKey(name), model.storedId]),
]);

export class TableRows {
  readonly #context: CheckContext;
  readonly #meta = new Map<string, unknown>();
  readonly #greatest = new Map<CounterName, number>();
  /** Queued operations of each mount. */
  readonly #queued = new Map<MountId, number>();
  readonly #policies: DataPolicyId[] = [];
  /** By uuid: the id that it has, less that of the worker who has it. */
  readonly #uuids = new Map<string, number>();

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** Rows of meta/, mount/, worker/, uuid/ and datapolicy/. */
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

  #metaRow(key: string, value: Uint8Array): void {
    const schema = metaSchemas.get(key);
    if (schema === undefined) {
      this.#report("row", `row ${shownKey(key)}`, "is of no kind that is known here", "none");
      return;
    }
    const record = recordOf(this.#context, schema, key, value);
    if (record !== undefined) this.#meta.set(key, record);
    if (key === clusterKey && record !== undefined) {
      this.#context.tables.blockSizeBytes = (record as model.Cluster).blockSizeBytes;
    }
    if (key === treeOpIdsKey) this.#context.tables.treeOps = (record ?? []) as model.TreeOpIds;
    if (key === treeKey) this.#context.tables.tree = record as model.Tree | undefined;
  }

  #mountRow(key: string, value: Uint8Array): void {
    const mount = recordOf(this.#context, model.mount, key, value);
    if (mount === undefined) return;
    const { mounts, mountRoots, covered } = this.#context.tables;
    this.#see("Mount", mount.id);
    if (mountKey(mount.id) !== key) {
      this.#report(
        "row",
        `row ${shownKey(key)}`,
        `says that it is mount ${mount.id}`,
        "its own id",
      );
    }
    if (mountRoots.has(mount.root)) {
      this.#report(
        "mounts",
        `mount ${mount.id}`,
        `has the root ${mount.root} of another one`,
        "its own",
      );
    }
    mounts.set(mount.id, mount);
    mountRoots.add(mount.root);
    if (mount.covered !== undefined) covered.add(mount.covered);
  }

  #workerRow(key: string, value: Uint8Array): void {
    const worker = recordOf(this.#context, model.worker, key, value);
    if (worker === undefined) return;
    this.#see("Worker", worker.id);
    this.#context.tables.workers.add(worker.id);
    if (worker.state === "live") this.#context.tables.live.add(worker.id);
    if (workerKey(worker.id) !== key) {
      this.#report(
        "row",
        `row ${shownKey(key)}`,
        `says that it is worker ${worker.id}`,
        "its own id",
      );
    }
    if (worker.state !== "gone") this.#addUuid(workerUuidKey(worker.uuid), 0 - worker.id);
  }

  #policyRow(key: string, value: Uint8Array): void {
    const id = firstIdOf(key) as DataPolicyId;
    this.#see("DataPolicy", id);
    this.#policies.push(id);
    recordOf(this.#context, model.dataPolicy, key, value);
    if (dataPolicyKey(id) === key) return;
    this.#report("row", `row ${shownKey(key)}`, "is no key of a data policy", "its id alone");
  }

  #addUuid(key: string, id: number): void {
    this.#uuids.set(key, (this.#uuids.get(key) ?? 0) + id);
  }

  /** After all rows of `small`. */
  endSmall(): void {
    const { mounts, workers } = this.#context.tables;
    const listed = (this.#meta.get(mountIdsKey) ?? []) as readonly MountId[];
    const same = listed.length === mounts.size && listed.every((id) => mounts.has(id));
    if (!same) {
      const wanted = [...mounts.keys()].join(", ");
      this.#report("mounts", "the list of mounts", `is ${listed.join(", ")}`, wanted);
    }
    const policies = (this.#meta.get(dataPolicyIdsKey) ?? []) as readonly DataPolicyId[];
    if (policies.join() !== this.#policies.join()) {
      const wanted = this.#policies.join(", ");
      this.#report("operations", "the list of data policies", `is ${policies.join(", ")}`, wanted);
    }
    const last = this.#next("Worker");
    for (let id = 1; id < last; id++) {
      if (workers.has(id as WorkerId)) continue;
      this.#report("counters", `worker ${id}`, "has no row", "one, since its id was given out");
    }
  }

  /** Rows of lineage/, ufsop/, tombstone/ and arrival/. */
  queue(table: number, key: string, value: Uint8Array): void {
    const { known, relation } = this.#context;
    if (table === 0) {
      const id = lineageOfKey(key);
      this.#see("Lineage", id);
      const lineage = recordOf(this.#context, model.lineage, key, value);
      if (lineage === undefined) return;
      known.add(facts.lineage(id));
      for (const inode of new Set(lineage.inputs.map((input) => input.inode))) {
        relation.add(facts.reader(inode), 1);
      }
    } else if (table === 1) {
      const op = recordOf(this.#context, model.writebackOp, key, value);
      if (op !== undefined) this.#operation(key, op);
    } else if (table === 2) {
      known.add(facts.tombstone(firstIdOf(key) as InodeId, nameOfTombstone(key)));
    } else {
      known.add(facts.arrival(firstIdOf(key) as InodeId, nameOfArrival(key)));
    }
  }

  /** Rows of base/ and conflict/. */
  ufsName(table: number, key: string, value: Uint8Array): void {
    if (table === 0) recordOf(this.#context, baseVersion, key, value);
    else recordOf(this.#context, model.conflict, key, value);
  }

  #operation(key: string, op: model.WritebackOp): void {
    const { known } = this.#context;
    this.#see("WritebackOp", op.id);
    this.#queued.set(op.mountId, (this.#queued.get(op.mountId) ?? 0) + 1);
    if (writebackOpKey(op.mountId, op.id) !== key) {
      this.#report(
        "row",
        `row ${shownKey(key)}`,
        `says that it is operation ${op.id}`,
        "its own id",
      );
    }
    const { action } = op;
    if (action.kind === "migrate") {
      const { filesInTransit } = this.#context.tables;
      filesInTransit.set(action.treeOp, (filesInTransit.get(action.treeOp) ?? 0) + 1);
    }
    if (action.inode !== undefined) known.add(facts.op(op.id, action.inode));
    if (action.kind === "rename" && action.replaces !== undefined) {
      known.add(facts.op(op.id, action.replaces));
    }
    if (isMove(op)) known.add(facts.queuedMove(ufsMoveKey(op.mountId, op.id)));
    const { tombstone, arrival } = op;
    if (tombstone !== undefined)
      known.add(facts.tombstoneOf(op.id, tombstone.directory, tombstone.name));
    if (arrival !== undefined) known.add(facts.arrivalOf(op.id, arrival.directory, arrival.name));
  }

  /** Checks that a row of the index of moves belongs to a queued operation. */
  moveIndexRow(key: string): void {
    const { known } = this.#context;
    known.add(facts.indexedMove(key));
    if (known.has(facts.queuedMove(key))) return;
    this.#report("writeback", `row ${shownKey(key)}`, "indexes no queued move", "no such row");
  }

  /** Rows of ufsop/, tombstone/ and arrival/ again: each needs its counterpart. */
  queueAgain(table: number, key: string, value: Uint8Array): void {
    const { known } = this.#context;
    if (table === 0) {
      const op = recordOf(this.#context, model.writebackOp, key, value);
      const subject = `operation ${shownKey(key)}`;
      const indexKey = op !== undefined && isMove(op) ? ufsMoveKey(op.mountId, op.id) : undefined;
      if (indexKey !== undefined && !known.has(facts.indexedMove(indexKey))) {
        this.#report("writeback", subject, "is missing from the index of moves", "an index row");
      }
      const { tombstone, arrival } = op ?? {};
      if (
        tombstone !== undefined &&
        !known.has(facts.tombstone(tombstone.directory, tombstone.name))
      ) {
        const is = `takes ${shownKey(tombstone.name)} from the store, and nothing hides it`;
        this.#report("writeback", subject, is, "a tombstone", tombstone.directory);
      }
      if (arrival !== undefined && !known.has(facts.arrival(arrival.directory, arrival.name))) {
        const is = `brings ${shownKey(arrival.name)} into the store, and nothing says so`;
        this.#report("writeback", subject, is, "an arrival", arrival.directory);
      }
      return;
    }
    const op = recordOf(this.#context, model.storedId, key, value);
    const directory = firstIdOf(key) as InodeId;
    if (table === 2) {
      const name = nameOfArrival(key);
      if (op === undefined || known.has(facts.arrivalOf(op, directory, name))) return;
      const is = `is awaited from operation ${op}`;
      const wanted = "an operation that is queued";
      this.#report("writeback", `name ${shownKey(name)}`, is, wanted, directory);
      return;
    }
    const name = nameOfTombstone(key);
    if (op === undefined || known.has(facts.tombstoneOf(op, directory, name))) return;
    const is = `is hidden by operation ${op}`;
    this.#report(
      "writeback",
      `name ${shownKey(name)}`,
      is,
      "an operation that is queued",
      directory,
    );
  }

  /** After all rows of `queueAgain`. */
  endQueues(): void {
    const { mounts } = this.#context.tables;
    for (const { id, pendingOps } of mounts.values()) {
      const queued = this.#queued.get(id) ?? 0;
      if (pendingOps === queued) continue;
      this.#report(
        "writeback",
        `mount ${id}`,
        `says ${pendingOps} pending operations`,
        `${queued}`,
      );
    }
    for (const [id, count] of this.#queued) {
      if (mounts.has(id)) continue;
      this.#report("writeback", `mount ${id}`, `is gone, and has ${count} operations`, "none");
    }
  }

  /** A row of garbage/, if it is of the part that is looked at. */
  garbage(key: string): void {
    const { known, part, parts } = this.#context;
    const garbage = parseGarbageKey(key);
    if (garbage === undefined) {
      this.#report("row", `row ${shownKey(key)}`, "is no key of garbage", "its three parts");
    } else if (garbage.inode % parts === part) {
      known.add(facts.garbage(garbage.inode, garbage.writeId));
    }
  }

  /** A row of staging/, which may outlive its block file. */
  staging(key: string, value: Uint8Array): void {
    const { inode, writeId } = blockFileOfKept(key);
    const row = recordOf(this.#context, model.staging, key, value);
    if (row !== undefined) this.#context.known.add(facts.staging(inode, writeId, row.path));
  }

  /** A row of kept/, or of short/. */
  duty(kind: "kept" | "short", key: string): void {
    const { inode, writeId } = blockFileOfKept(key);
    this.#context.relation.add(facts[kind](firstIdOf(key) as WorkerId, inode, writeId), 1);
  }

  /** After all rows: the counts, and the ids that come next. */
  counters(inodes: number, greatest: Partial<Record<CounterName, number>>): void {
    const count = (this.#meta.get(inodeCountKey) ?? 0) as number;
    if (count !== inodes) {
      this.#report("counters", "the number of inodes", `is ${count}`, `${inodes}`);
    }
    for (const name of counterNames) {
      const taken = Math.max(greatest[name] ?? 0, this.#greatest.get(name) ?? 0);
      if (this.#next(name) > taken) continue;
      const subject = `the next id (${counterKey(name)})`;
      this.#report(
        "counters",
        subject,
        `is ${this.#next(name)}`,
        `more than ${taken}, which is taken`,
      );
    }
    for (const [key, difference] of this.#uuids) {
      if (difference === 0) continue;
      this.#report("counters", `row ${shownKey(key)}`, "names no worker that has that name", "one");
    }
  }

  #next(name: CounterName): number {
    return (this.#meta.get(counterKey(name)) ?? 1) as number;
  }

  #see(name: CounterName, id: number): void {
    this.#greatest.set(name, Math.max(this.#greatest.get(name) ?? 0, id));
  }

  #report(check: CheckName, subject: string, is: string, wanted: string, inode?: InodeId): void {
    this.#context.report({ check, inode, subject, is, wanted });
  }
}
