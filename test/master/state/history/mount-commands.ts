/** Generates random client commands for mounts, data sets and the policies of unions. */
import * as model from "../../../../src/master/state/core/model.ts";
import * as writebackModel from "../../../../src/master/state/core/records/writeback.ts";
import type { MountLayer } from "../../../../src/rpc/protocol/types/mounts.ts";
import { migrationOf } from "../union-fixture.ts";
import { dataSetOf } from "./data-sets.ts";
import { type Makers, names, type Present } from "./present.ts";

const layers = ["hot", "cold"] as const;

function layerOf(present: Present, name: string): MountLayer {
  const uri = `file:///${name}${String(present.below(4))}`;
  return { name, uri, readOnly: false, options: {} };
}

export const mountMakers: Makers<
  | "mount"
  | "unmount"
  | "updateMount"
  | "syncDataSet"
  | "nameGeneration"
  | "rollBackDataSet"
  | "closeGeneration"
  | "setDataPolicy"
> = {
  mount: (present) => {
    const isUnion = present.once(2);
    return {
      kind: "mount",
      parent: present.directory(),
      name: present.name(),
      uri: isUnion
        ? ""
        : `${present.once(4) ? "s3://" : "file:///"}store${String(present.below(6))}`,
      readOnly: !isUnion && present.once(5),
      options: {},
      ...(present.once(4) ? { shared: false, owner: { uid: 7, gid: 7 } } : {}),
      ...(present.once(3) ? { overlap: true } : {}),
      ...(!isUnion && present.once(4) ? { readOnly: true, immutable: true } : {}),
      ...(present.once(10) ? { generation: dataSetOf(present).generation?.first } : {}),
      ...(isUnion
        ? { layers: layers.map((name) => layerOf(present, name)), writeLayer: "hot" }
        : {}),
    };
  },
  unmount: (present) => {
    const { parent, name } = present.edge(({ mountPoint }) => mountPoint);
    const ops = present.records("ufsop/", writebackModel.writebackOp).map(({ id }) => id);
    return { kind: "unmount", parent, name, ...(present.once(3) ? {} : { force: ops }) };
  },
  updateMount: (present) => ({
    kind: "updateMount",
    mount: present.id(present.records("mount/", model.mount).map(({ id }) => id)),
    set: present.once(2) ? { syncIntervalMs: "5" } : {},
    unset: present.once(3) ? ["syncIntervalMs"] : [],
    readOnly: present.once(6) ? present.once(2) : undefined,
    shared: present.perhaps(present.once(2)),
    overlap: present.perhaps(true),
    immutable: present.once(6) ? present.once(2) : undefined,
  }),
  syncDataSet: (present) => ({
    kind: "syncDataSet",
    mount: dataSetOf(present).id,
    source: present.once(4) ? { kind: "list", uri: "file:///list" } : undefined,
    listsAll: present.once(4),
  }),
  nameGeneration: (present) => ({
    kind: "nameGeneration",
    mount: dataSetOf(present).id,
    number: 1 + present.below(2),
    name: present.perhaps("v1"),
  }),
  rollBackDataSet: (present) => ({
    kind: "rollBackDataSet",
    mount: dataSetOf(present).id,
    number: 1 + present.below(2),
  }),
  closeGeneration: (present) => ({
    kind: "closeGeneration",
    mount: dataSetOf(present).id,
    number: 1 + present.below(2),
  }),
  setDataPolicy: (present) => {
    const unions = present
      .records("mount/", model.mount)
      .filter((mount) => mount.layers !== undefined);
    const ids = unions.map(({ id }) => id);
    const fits = present.inodes(
      (inode) => inode.kind === "directory" && ids.includes(inode.mountId),
    );
    return {
      kind: "setDataPolicy",
      name: present.one(names),
      inode: present.id(fits),
      migration: { ...migrationOf({ keep: present.once(2) }), bytesPerSecond: present.perhaps(9) },
      everyMs: present.perhaps(60_000),
    };
  },
};
