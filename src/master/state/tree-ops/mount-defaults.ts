/**
 * Applies a change of a mount's default owner or modes to the inodes that follow them
 * (mounts/default-rights.ts). A tree operation visits the known entries in bounded steps. Each change
 * recalls leases and reaches clients' caches like a chown, but nothing is sent to the UFS.
 *
 * Permission checks do not look the defaults up instead, because every cache, lease and reader of
 * an inode would then have to know about them.
 *
 * Invariants
 * 1. An inode ends with the rights that it would get if the UFS were mounted again.
 * 2. A directory is changed before its subdirectories, which may inherit from it.
 * 3. No entry escapes the operation by a rename.
 */
import {
  type DefaultRights,
  defaultRightsOptions,
  givenDefaults,
  rightsByDefault,
} from "../../../lib/default-rights.ts";
import type { TreeOpId } from "../../../lib/ids.ts";
import { areSameRights, type Rights } from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import { inheritedRights } from "../access/prefix-rights.ts";
import { type Context, patchInode, patchInternal, patchMount } from "../context/context.ts";
import type { Inode, Link, Mount } from "../core/model.ts";
import { ancestorsOf, edgeOf, inodeOf, mountOf, primaryLinkOf, treeOpOf } from "../core/queries.ts";
import { patchPrevious } from "../extents/previous-content.ts";
import { defaultsIn, defaultsOf } from "../mounts/default-rights.ts";
import type { UfsSpec } from "../mounts/layers.ts";
import { privateMode } from "../mounts/private-mounts.ts";
import { expireMount } from "../mounts/sync-interval.ts";
import { beginTreeOp, stopTreeOp, TreeProgress } from "./progress.ts";
import { baseOf, patchBase } from "../writeback/base-versions.ts";
import { protectBelow } from "../writeback/exposed-drafts.ts";

/** Returns the layer whose root a union shows, or undefined for another mount. */
export function topLayerOf({ layers }: UfsSpec): string | undefined {
  return layers?.[0]?.name;
}

/** Returns the rights of a mount's root that would be `above` without the mount's options. */
export function withRootOptions(above: Rights, spec: UfsSpec): Rights {
  if (defaultsIn(spec, topLayerOf(spec)) === undefined) return above;
  const given = givenDefaults((spec.layers?.[0] ?? spec).options);
  const { directoryMode: mode = above.mode, uid = above.uid, gid = above.gid } = given;
  return { mode, uid, gid };
}

/**
 * Call when a mount has got new settings in place of those of `before`. If its defaults have changed,
 * changes its root, and starts and returns the operation for its other entries.
 */
export function applyDefaults(context: Context, before: Mount): TreeOpId | undefined {
  const mount = mountOf(context.state, before.id)!;
  const isChanged = (layer: string | undefined) => {
    const [old, now] = [defaultsIn(before, layer), defaultsIn(mount, layer)];
    return old && now && defaultRightsOptions.some((name) => old[name] !== now[name]);
  };
  changeRoot(context, before, mount);
  if (!(mount.layers?.map(({ name }) => name) ?? [undefined]).some(isChanged)) return undefined;
  if (mount.defaultsOp !== undefined) stopTreeOp(context, mount.defaultsOp);
  const work = { kind: "defaults" } as const;
  const defaultsOp = beginTreeOp(context, { root: mount.root, isTree: true, work });
  patchMount(context, mount.id, { defaultsOp });
  // The rights of a directory in several layers depend on all of them, which only a worker sees.
  if (mount.layers !== undefined) expireMount(context, { kind: "expireMount", mount: mount.id });
  return defaultsOp;
}

/** A root takes only the options that were given, and its other rights from its parent. */
function changeRoot(context: Context, before: Mount, mount: Mount): void {
  const root = inodeOf(context.state, mount.root)!;
  const defaults = defaultsOf(context.state, root);
  const optionsOf = (each: Mount) =>
    (each.layers?.find(({ name }) => name === root.defaultRights?.layer) ?? each).options;
  if (defaults === undefined) return;
  const valueOf = (name: keyof DefaultRights, kept: number) =>
    optionsOf(before)[name] === optionsOf(mount)[name] ? kept : defaults[name];
  let mode = valueOf("directoryMode", mount.sharedMode ?? root.mode);
  if (mount.sharedMode !== undefined) {
    patchMount(context, mount.id, { sharedMode: mode });
    mode = privateMode(mode);
  }
  change(context, root, { mode, uid: valueOf("uid", root.uid), gid: valueOf("gid", root.gid) });
}

/** Gives an entry its mount's present defaults, if it follows them. Returns whether it has changed. */
export function followDefaults(context: Context, inode: Inode): boolean {
  const defaults = inode.mountPoint ? undefined : defaultsOf(context.state, inode);
  if (defaults === undefined) return false;
  const found = rightsByDefault(defaults, inode.kind);
  const { id, kind, baseRights } = inode;
  if (baseRights !== undefined)
    patchInternal(context, id, { baseRights: { ...baseRights, rights: found } });
  const link = kind === "file" ? primaryLinkOf(context.state, id) : undefined;
  const base = link && baseOf(context.state, link);
  if (base?.inode === id && base.rights !== undefined) patchBase(context, link!, { rights: found });
  return change(context, inode, shownRights(context.state, inode, found));
}

/** Returns the rights that `inode` would be loaded with if the UFS showed the defaults `found`. */
function shownRights(reader: PointReader, inode: Inode, found: Rights): Rights {
  if (inode.attributesPending === true) return { ...found, mode: found.mode & 0o700 };
  const parent = inode.hasMarker === false && inode.link && inodeOf(reader, inode.link.parent);
  if (!parent || parent.mountPoint) return inode.acl === undefined ? found : inode;
  const inherited = inheritedRights(reader, parent, found.uid);
  // With an ACL, the mode is a part of what the prefix has inherited.
  if ((inode.acl ?? parent.acl) === undefined) return inherited;
  return { mode: inode.mode, uid: inherited.uid, gid: inode.gid };
}

function change(context: Context, inode: Inode, { mode, uid, gid }: Rights): boolean {
  if (areSameRights(inode, { mode, uid, gid })) return false;
  const ctime = inode.attributesPending === true ? inode.ctime : context.wallTime;
  patchInode(context, inode.id, { mode, uid, gid, ctime });
  // As after a chown, the new rights must not reveal content that an overwrite has replaced.
  if (inode.kind === "directory") protectBelow(context, inode.id);
  else patchPrevious(context, inode.id, { isReadable: false });
  return true;
}

/**
 * Call before an entry is renamed. It may move from a place that the operation has not reached to one
 * that it has passed, so it is visited now.
 */
export function visitBeforeMove(context: Context, { parent, name }: Link): void {
  const { state } = context;
  const mountId = inodeOf(state, parent)?.mountId;
  const defaultsOp = mountId === undefined ? undefined : mountOf(state, mountId)?.defaultsOp;
  const treeOp = defaultsOp === undefined ? undefined : treeOpOf(state, defaultsOp);
  const edge = treeOp?.state === "running" ? edgeOf(state, parent, name) : undefined;
  if (edge === undefined) return;
  const { child: id, kind } = edge;
  const progress = new TreeProgress(context, defaultsOp!, treeOp!);
  for (const each of kind === "directory" ? [...ancestorsOf(state, id)].reverse() : [id]) {
    const inode = inodeOf(state, each)!;
    if (inode.mountId === mountId && followDefaults(context, inode)) progress.done++;
  }
  if (kind === "directory") progress.open(id);
  progress.put();
}
