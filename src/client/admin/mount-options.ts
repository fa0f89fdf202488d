/** User-facing mount options and their conversion to master commands. */
import { asOfOption } from "../../lib/as-of.ts";
import { WeirError } from "../../lib/errors.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import type { IndexSource } from "../../rpc/protocol/data-sets.ts";

export interface MountOptions {
  /** Reject all modifications under the mount. Default: false. */
  readonly readOnly?: boolean;
  /**
   * Declare a data set: a UFS that is indexed once, and again only on an explicit sync. Reads wait for
   * the first index. Implies `readOnly`. Default: false, but a repository on the Hugging Face Hub
   * is always one.
   */
  readonly immutable?: boolean;
  /**
   * A list or an S3 Inventory that names the objects of a data set. Workers read it, with the mount's
   * `options` if it is in the same kind of storage. Implies `immutable`. Default: all of the UFS.
   */
  readonly source?: IndexSource | undefined;
  /**
   * Show a versioned S3 bucket as it was at this time, by the store's clock. Implies `immutable`, and
   * cannot be changed later. `MountInfo.options.asOf` reports it. Default: the live bucket.
   */
  readonly asOf?: Date | undefined;
  /** UFS-specific options. Credentials among them cannot be read back. Default: none. */
  readonly options?: Readonly<Record<string, string>>;
  /**
   * If false, only `owner` and the superuser can access the mount. Default: true, but false for a
   * data set, whose files have no permissions of their own.
   */
  readonly shared?: boolean | undefined;
  /** Owner of a mount that is not shared. Default: the caller. */
  readonly owner?: { readonly uid: number; readonly gid: number };
  /**
   * Allow mounting a UFS location that overlaps that of another mount. Changes made through one
   * mount are not seen by the other. Default: false.
   */
  readonly overlap?: boolean;
}

/** One UFS of a union mount. `readOnly` and `options` are as in `MountOptions`. */
export interface Layer {
  readonly name: string;
  readonly uri: string;
  readonly readOnly?: boolean;
  readonly options?: Readonly<Record<string, string>>;
}

export interface UnionOptions extends MountOptions {
  /** In priority order: if several layers contain a name, the first one wins. */
  readonly layers: readonly Layer[];
  /** Name of the layer that receives writes. Not needed for a read-only mount. */
  readonly writeLayer?: string | undefined;
}

/** Changes to a mount's `MountOptions`. Omitted settings are unchanged. */
export interface MountChanges {
  readonly readOnly?: boolean | undefined;
  /** Turning this on makes the mount private, unless `shared`. Turning it off leaves it read-only. */
  readonly immutable?: boolean | undefined;
  readonly shared?: boolean | undefined;
  readonly overlap?: boolean | undefined;
  /**
   * Accepts the disks that a local UFS is on now, after one was replaced or removed on purpose.
   * Queued changes are written there, and a sync drops the files that they lack.
   */
  readonly acceptDisks?: boolean | undefined;
  /** UFS options to set; `unset` names those to remove. */
  readonly set?: Readonly<Record<string, string>>;
  readonly unset?: readonly string[];
  /**
   * For a union mount: the complete list of layers, in their new priority order. Settings that are
   * omitted for an existing layer stay unchanged.
   */
  readonly layers?: readonly LayerChange[] | undefined;
}

/** Adds or changes the layer `name`. The other fields are as in `MountChanges`. */
export interface LayerChange {
  readonly name: string;
  /** Required for a new layer. */
  readonly uri?: string | undefined;
  readonly readOnly?: boolean | undefined;
  readonly set?: Readonly<Record<string, string>>;
  readonly unset?: readonly string[];
}

type Fields = Omit<CommandOf<"mount">, "kind" | "parent" | "name">;

export function mountFields(uri: string, mountOptions: MountOptions): Fields {
  const { readOnly = false, asOf, owner, overlap, source } = mountOptions;
  const options = { ...mountOptions.options, ...(asOf && { [asOfOption]: isoTimeOf(asOf) }) };
  const isSnapshot = asOfOption in options || capabilitiesOf({ uri }).hasCommits;
  const immutable = isSnapshot || source !== undefined || mountOptions.immutable === true;
  const changes = immutable
    ? { readOnly: true, immutable, ...(source && { source }) }
    : { readOnly };
  const { shared = !immutable } = mountOptions;
  const access = shared ? immutable && { shared } : { shared, ...(owner && { owner }) };
  return { uri, ...changes, options, ...access, ...(overlap === true && { overlap }) };
}

function isoTimeOf(time: Date): string {
  if (time instanceof Date && !Number.isNaN(time.getTime())) return time.toISOString();
  throw new WeirError(
    "InvalidArgument",
    `Cannot mount as of "${String(time)}": expected a valid Date`,
  );
}

export function unionFields({ layers, writeLayer, ...mountOptions }: UnionOptions): Fields {
  return {
    ...mountFields("", mountOptions),
    layers: layers.map(({ name, uri, readOnly = false, options = {} }) => ({
      name,
      uri,
      readOnly,
      options,
    })),
    ...(writeLayer === undefined ? {} : { writeLayer }),
  };
}

export function changeFields(
  changes: MountChanges,
): Omit<CommandOf<"updateMount">, "kind" | "mount"> {
  const { immutable, shared, overlap, acceptDisks, set = {}, unset = [], layers } = changes;
  const fields = {
    readOnly: changes.readOnly ?? (immutable === true || undefined),
    ...(immutable !== undefined && { immutable }),
    shared,
    overlap,
    set,
    unset,
    ...(acceptDisks === true && { acceptDisks }),
  };
  if (layers === undefined) return fields;
  return {
    ...fields,
    layers: layers.map((layer) => ({
      name: layer.name,
      uri: layer.uri,
      readOnly: layer.readOnly,
      set: layer.set ?? {},
      unset: layer.unset ?? [],
    })),
  };
}
