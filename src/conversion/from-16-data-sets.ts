/**
 * Converts the data sets of format 16. They checked the rights of each file, and were shared by default.
 * Those of format 17 have an index instead of inodes, and admit a reader to all of their files.
 *
 * An old data set therefore becomes what it really was: a read-only mount that is never compared with
 * its UFS. It keeps its readers, its cache, its policies, and the inodes that recorded jobs have read.
 * Only an as-of mount cannot be an ordinary one. It gets an index, and admits only the superuser.
 */
import { WeirError } from "../lib/errors.ts";
import { inode16 } from "./layouts-16.ts";
import { type Fields, idIn, keyOf, layout, recordIn, struct, variant } from "./records.ts";
import { type Changes, recordAt, type Rows, tableOf } from "./rows.ts";

/** Format 17 has appended the last line. */
const mount17 = layout(
  "id uri readOnly options root pendingOps covered sharedMode layers writeLayer disks hardLinks",
  "expiredAtMs owner immutable kept openedOp closedOp",
  "aheadOp wasWritable hasLeftPlaces defaultsOp index",
);
const mountIndex17 = layout("generations source requested ended");
const indexBuild17 = layout(
  "id requested source omitsPrivate repairs pending results sortResults totals skipped hasPrivate",
);

type Mount = ReturnType<typeof mount17.read>;
type Options = readonly (readonly [name: string, value: string])[];

/** Returns changes that leave inodes in format 16. */
export async function dataSetChanges(rows: Rows): Promise<Changes> {
  const mounts = await Array.fromAsync(tableOf(rows, "mount"), ([, value]) =>
    mount17.read(recordIn(value)),
  );
  const inodeOf = async (id: unknown) => inode16.read(await recordAt(rows, keyOf("inode", id)));
  const convert: Record<string, Changes["convert"][string]> = {};
  const add = new Map<string, unknown>();
  const asOfRoots = new Set<unknown>();
  for (const mount of mounts.filter(({ immutable }) => immutable === true)) {
    const key = keyOf("mount", mount.id);
    if (!isAsOf(mount)) {
      convert[key] = () => mount17.write(neverSynced(mount));
      // Lookups ignore the sync intervals of mounts unless this row exists.
      const flagKey = "meta/syncIntervals";
      if ((await recordAt(rows, flagKey)) === undefined) add.set(flagKey, 1);
      continue;
    }
    for (const other of mounts) {
      const [parent] = ((await inodeOf(other.root)).link ?? []) as unknown[];
      if (parent !== undefined && (await inodeOf(parent)).mountId === mount.id)
        throw mountedBelow(other, mount);
    }
    const root = await inodeOf(mount.root);
    convert[key] = () => mount17.write(indexed(mount, root));
    convert[keyOf("inode", mount.root)] = () => inode16.write(closed(root));
    add.set(keyOf("indexbuild", mount.id), firstBuildOf(mount));
    asOfRoots.add(mount.root);
  }
  // An ACL on the root would admit its users to all files.
  if (asOfRoots.size > 0)
    convert["xattr"] = (record, key) => (asOfRoots.has(idIn(key)) ? undefined : record);
  return { convert, add };
}

function isAsOf({ options }: Mount): boolean {
  return (options as Options).some(([name]) => name === "asOf");
}

function neverSynced(mount: Mount): Mount {
  const others = (mount.options as Options).filter(([name]) => name !== "syncIntervalMs");
  return { ...mount, immutable: undefined, options: [...others, ["syncIntervalMs", "never"]] };
}

/** The mount's owner could not read other users' private files either, and so loses it too. */
function indexed(mount: Mount, root: Fields<"mode">): Mount {
  const index = mountIndex17.write({ generations: [], requested: 1, ended: 0 });
  return { ...mount, sharedMode: mount.sharedMode ?? root.mode, owner: undefined, index };
}

/** The inodes below the root stay hidden behind the index, until the leader removes them. */
function closed(root: Fields): Fields {
  const withoutXattrs = { xattrCount: undefined, xattrBytes: undefined, acl: undefined };
  return { ...root, ...withoutXattrs, mode: 0o700, uid: 0, gid: 0, loaded: true };
}

function firstBuildOf({ id }: Mount): unknown {
  return indexBuild17.write({
    // Later builds are named by their log positions, which exceed the number of mounts.
    id,
    requested: 1,
    omitsPrivate: false,
    pending: [variant("range", Buffer.alloc(0))],
    results: 0,
    sortResults: 0,
    totals: struct(0, 0, 0, 0, 0),
    skipped: 0,
    hasPrivate: false,
  });
}

function mountedBelow(inner: Mount, outer: Mount): WeirError {
  return new WeirError(
    "NotSupported",
    `Cannot convert the metadata: "${String(inner.uri)}" is mounted inside the as-of mount of "${String(outer.uri)}", ` +
      "whose index would hide it. Hint: with the build that wrote it, mount it elsewhere first",
  );
}
