/**
 * Tracks the inodes that have their mount's default rights, because their UFS entries store none
 * (lib/default-rights.ts). tree-ops/mount-defaults.ts updates them when those defaults change.
 *
 * Invariants
 * 1. An entry stores all of its owner, group and mode, or none. If chmod stored only the mode, a file
 *    that its owner has made private would go to the next default owner.
 * 2. An inode that is loaded gets the defaults of that moment, also from a request that began earlier.
 */
import {
  type DefaultRights,
  defaultRightsOf,
  rightsByDefault,
} from "../../../lib/default-rights.ts";
import type { Rights } from "../../../rpc/inode-rules/rights.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, patchInternal } from "../context/context.ts";
import { sourceOf } from "../core/file-states.ts";
import type { Inode, Mount } from "../core/model.ts";
import { mountOf } from "../core/queries.ts";
import { layerOf } from "./fingerprints.ts";

/** Returns the defaults of a union's layer, or of any other mount itself, if it has any. */
export function defaultsIn(
  mount: Pick<Mount, "uri" | "options" | "layers"> | undefined,
  layer: string | undefined,
): DefaultRights | undefined {
  const ufs = mount?.layers === undefined ? mount : mount.layers.find(({ name }) => name === layer);
  return ufs && defaultRightsOf(ufs);
}

/** Returns the defaults that an inode follows, or undefined if it has rights of its own. */
export function defaultsOf(reader: PointReader, inode: Inode): DefaultRights | undefined {
  const { version, layer } = inode.defaultRights ?? {};
  // An upload stores the rights, and so does a move to another layer.
  if (version !== inode.version) return undefined;
  const source = sourceOf(inode);
  if (layer !== undefined && source && layerOf(source.fingerprint) !== layer) return undefined;
  return defaultsIn(mountOf(reader, inode.mountId), layer);
}

/** Returns the rights to load for an entry of `layer` that stores none. `seen` is the worker's view. */
export function currentDefaults<R extends Rights>(
  mount: Mount | undefined,
  { kind, layer }: { readonly kind: Inode["kind"]; readonly layer: string | undefined },
  seen: R,
): R {
  const defaults = mount?.defaultsOp === undefined ? undefined : defaultsIn(mount, layer);
  return defaults === undefined ? seen : { ...seen, ...rightsByDefault(defaults, kind) };
}

/** Records that an inode has the default rights of `layer`. */
export function noteDefaultRights(
  context: Context,
  { id, mountId, version }: Inode,
  layer: string | undefined,
): void {
  const mount = mountOf(context.state, mountId);
  if (defaultsIn(mount, layer) === undefined) return;
  patchInternal(context, id, { defaultRights: { version, layer: mount!.layers && layer } });
}

/** Records that an inode has rights of its own from now on. */
export function noteOwnRights(context: Context, { id, defaultRights }: Inode): void {
  if (defaultRights !== undefined) patchInternal(context, id, { defaultRights: undefined });
}
