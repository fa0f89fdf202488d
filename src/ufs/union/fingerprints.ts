/** The layer of a union, and the fingerprints of its files: `LAYER:FINGERPRINT`. */
import type { UnderFileSystem } from "../types.ts";
import type { UfsStat } from "../entries.ts";

export interface UnionLayer {
  /**
   * The layer's name. It is part of the fingerprints of the layer's files, so it must never be
   * reused for another UFS in the same union.
   */
  readonly name: string;
  readonly ufs: UnderFileSystem;
}

/** Prefixes a file's fingerprint with its layer's name, making it unique within the union. */
export function unionFingerprint(layer: UnionLayer, fingerprint: string): string {
  return `${layer.name}:${fingerprint}`;
}

/** Returns the file status with the layer's name prefixed to its fingerprint and directory id. */
export function inUnion<S extends UfsStat>(layer: UnionLayer, stat: S): S {
  const shown = { ...stat, fingerprint: unionFingerprint(layer, stat.fingerprint) };
  if (stat.directoryId === undefined) return shown;
  return { ...shown, directoryId: unionFingerprint(layer, stat.directoryId) };
}

export function parseUnionFingerprint(fingerprint: string): { layer: string; own: string } {
  const colon = fingerprint.indexOf(":");
  return { layer: fingerprint.slice(0, colon), own: fingerprint.slice(colon + 1) };
}
