/** Validates the layers of a data policy. Pure. */
import type { Migration } from "../../../rpc/protocol/namespace.ts";
import type { Mount } from "../core/model.ts";

/** Returns an error message if the migration's source or target layer is invalid for the mount. */
export function validateMigrationLayers(
  mount: Mount | undefined,
  { from, to, keep }: Migration,
): string | undefined {
  const layers = mount?.layers;
  if (mount === undefined || layers === undefined) {
    return "it is not on a union mount, expected a mount with layers";
  }
  const names = layers.map(({ name }) => name).join(", ");
  for (const wanted of [from, to]) {
    const layer = layers.find(({ name }) => name === wanted);
    if (layer === undefined) return `the mount has no layer "${wanted}", expected one of ${names}`;
    const isWritten = wanted === to || !keep;
    if (isWritten && (layer.readOnly || mount.readOnly)) return `layer "${wanted}" is read-only`;
  }
  return from === to ? `"${from}" is both the source and the target layer` : undefined;
}

/** Returns the layer name that prefixes a union fingerprint (ufs/union/union.ts). */
export function layerOf(fingerprint: string): string {
  return fingerprint.slice(0, Math.max(0, fingerprint.indexOf(":")));
}
