/**
 * The part of the UFS interface that depends on where an entry is stored. A union has several layers
 * (union/union.ts), and any other UFS is its own only layer, so callers need not tell them apart.
 * Unlike the methods of `UnderFileSystem`, these lie above the guard and the rate limits of each layer.
 */
import { WeirError } from "../lib/errors.ts";
import { capabilitiesOf } from "../lib/ufs-capabilities.ts";
import type { OperationControl, UnderFileSystem } from "./types.ts";
import type { UfsStat } from "./entries.ts";
import { ownChanges } from "./local/own-changes.ts";
import { parseUnionFingerprint } from "./union/fingerprints.ts";
import type { Relocation } from "./union/relocate.ts";
import { UnionFileSystem } from "./union/union.ts";
import { isSameUfsVersion, mayHideWrite } from "./union/whiteouts.ts";

/** A file's fingerprint as Weir recorded it, and its current one. */
interface Fingerprints {
  readonly known: string;
  readonly now: string;
}

export interface Layering {
  /** The flag of `weir fs mount` for storage that cannot be written. */
  readonly readOnlyFlag: string;
  /** Whether a layer can have the option `attributes=false`. */
  readonly mayIgnoreAttributes: boolean;
  /** Whether a rename can copy a file to another layer, which may make the worker its owner. */
  readonly renameMayChangeOwner: boolean;
  /** Returns the UFS that holds the file with this fingerprint, and the fingerprint that it has there. */
  holderOf(fingerprint: string): { ufs: UnderFileSystem | undefined; fingerprint: string };
  /** Like `stat`, but needs only the write layer to be reachable. */
  statToReplace(path: string): Promise<UfsStat | undefined>;
  /** Stats a path only in the layer that `fingerprint` comes from. */
  statInLayer(path: string, fingerprint: string): Promise<UfsStat | undefined>;
  /** Returns the write layer's entry if that spares asking other layers, and else undefined. */
  statShortcut(path: string): Promise<UfsStat | undefined>;
  /** Returns whether Weir's own copy of the version `known` has made the file. Changes nothing. */
  wasKnownAs(path: string, fingerprints: Fingerprints): Promise<boolean>;
  /** Returns false if a ctime that no record explains lies between the version `known` and the file `now`. */
  isUntouched(path: string, known: string, now: UfsStat): Promise<boolean>;
  /** Like `wasKnownAs`, but ignores ctimes, accepts the file itself, and completes an interrupted move. */
  isSameVersion(
    path: string,
    fingerprints: Fingerprints,
    control: OperationControl,
  ): Promise<boolean>;
  /** Returns the fingerprint to record for a renamed file. `now` is given if a stat has shown it. */
  fingerprintAfterRename(
    path: string,
    fingerprints: { readonly known: string | undefined; readonly now: string | undefined },
  ): Promise<string | undefined>;
  /** Moves or copies a file between layers. @throws WeirError `NotSupported` if there is only one */
  relocate(path: string, options: Relocation): Promise<string>;
}

export function layeringOf(ufs: UnderFileSystem): Layering {
  return ufs instanceof UnionFileSystem ? severalLayers(ufs) : oneLayer(ufs);
}

function oneLayer(ufs: UnderFileSystem): Layering {
  return {
    readOnlyFlag: "--read-only",
    mayIgnoreAttributes: capabilitiesOf(ufs).ownership === "metadata",
    renameMayChangeOwner: false,
    holderOf: (fingerprint) => ({ ufs, fingerprint }),
    statToReplace: (path) => ufs.stat(path),
    statInLayer: (path) => ufs.stat(path),
    statShortcut: () => Promise.resolve(undefined),
    wasKnownAs: async (path, { known, now }) =>
      (await ufs.previousFingerprints?.(path, now))?.includes(known) === true,
    isUntouched: (_, known, now) => ownChanges.explains(known, now),
    isSameVersion: (path, fingerprints) => isSameUfsVersion(ufs, path, fingerprints),
    fingerprintAfterRename: (_, { now }) => Promise.resolve(now),
    relocate: (path) => {
      const reason = "only a union mount has layers to move files between";
      const message = `Cannot move "${path}" in ${ufs.uri}: ${reason}`;
      return Promise.reject(new WeirError("NotSupported", message));
    },
  };
}

function severalLayers(union: UnionFileSystem): Layering {
  return {
    readOnlyFlag: "--read-only-layer NAME",
    mayIgnoreAttributes: true,
    renameMayChangeOwner: true,
    holderOf: (fingerprint) => ({
      ufs: union.layerWith(fingerprint),
      fingerprint: parseUnionFingerprint(fingerprint).own,
    }),
    statToReplace: (path) => union.statToReplace(path),
    statInLayer: (path, fingerprint) => union.statInLayer(path, fingerprint),
    statShortcut: (path) => union.statInLayer(path),
    wasKnownAs: async (path, { known, now }) => {
      if ((await union.currentFingerprintOf(path, known)) !== now) return false;
      if (!mayHideWrite(known, now)) return true;
      const stat = await union.statInLayer(path, now);
      return stat?.fingerprint === now && union.isUntouched(path, known, stat);
    },
    isUntouched: (path, known, now) => union.isUntouched(path, known, now),
    isSameVersion: async (path, fingerprints, control) =>
      (await isSameUfsVersion(union, path, fingerprints)) ||
      union.isCopy(path, fingerprints, control),
    fingerprintAfterRename: async (path, { known }) =>
      known && (await union.currentFingerprintOf(path, known)),
    relocate: (path, options) => union.relocate(path, options),
  };
}
