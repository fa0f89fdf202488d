/** Builds the layers of a union mount from `--layer` and `--option LAYER.KEY=VALUE` flags. */
import { WeirError } from "../../../lib/errors.ts";
import type { Layer, LayerChange } from "../../../client/admin/mount-options.ts";
import type { MountInfo } from "../../../rpc/protocol/types/mounts.ts";

type Options = Readonly<Record<string, string>>;

export interface LayerChangeFlags {
  readonly addLayer?: Options;
  readonly removeLayer?: readonly string[];
  /** Layer names by priority. Layers that are not listed come last. */
  readonly order?: readonly string[];
  readonly unset?: readonly string[];
}

/** Splits a union mount's options into mount-wide ones (`KEY`) and per-layer ones (`LAYER.KEY`). */
export function splitOptions(options: Options): { own: Options; layered: Options } {
  const all = Object.entries(options);
  return {
    own: Object.fromEntries(all.filter(([key]) => !key.includes("."))),
    layered: Object.fromEntries(all.filter(([key]) => key.includes("."))),
  };
}

/**
 * Builds the layers of a new union mount. `layers` maps names to URIs, highest priority first.
 * @throws WeirError `InvalidArgument` if a flag names an unknown layer
 */
export function layersFrom(
  layers: Options,
  readOnly: readonly string[],
  options: Options,
): Layer[] {
  const names = Object.keys(layers);
  for (const name of readOnly) requireKnown(name, names);
  const byLayer = optionsByLayer(options, names);
  return Object.entries(layers).map(([name, uri]) => ({
    name,
    uri,
    readOnly: readOnly.includes(name),
    options: byLayer.get(name) ?? {},
  }));
}

/** Returns the updated layers of a union mount, or undefined if no flag changes them. */
export function layerChangesFrom(
  { layers: known = [] }: Pick<MountInfo, "layers">,
  flags: LayerChangeFlags,
  options: Options,
): LayerChange[] | undefined {
  const { addLayer: added = {}, removeLayer: removed = [], order = [] } = flags;
  const set = splitOptions(options).layered;
  const unset = (flags.unset ?? []).filter((key) => key.includes("."));
  const isChanged = [Object.keys(added), removed, order, Object.keys(set), unset].some(
    ({ length }) => length > 0,
  );
  if (!isChanged) return undefined;
  const before = known.map(({ name }) => name);
  for (const name of removed) requireKnown(name, before);
  const names = [
    ...before.filter((name) => !removed.includes(name)),
    ...Object.keys(added).filter((name) => !before.includes(name)),
  ];
  for (const name of order) requireKnown(name, names);
  const sets = optionsByLayer(set, names);
  const unsets = optionsByLayer(Object.fromEntries(unset.map((key) => [key, ""])), names);
  return [...new Set([...order, ...names])].map((name) => ({
    name,
    uri: added[name],
    set: sets.get(name) ?? {},
    unset: Object.keys(unsets.get(name) ?? {}),
  }));
}

function optionsByLayer(options: Options, names: readonly string[]): Map<string, Options> {
  const byLayer = new Map<string, Record<string, string>>();
  for (const [key, value] of Object.entries(options)) {
    const dot = key.indexOf(".");
    const name = key.slice(0, Math.max(0, dot));
    if (!names.includes(name)) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot use the option "${key}": expected LAYER.${key.slice(dot + 1)}, where LAYER is one of ${names.join(", ")}`,
      );
    }
    byLayer.set(name, { ...byLayer.get(name), [key.slice(dot + 1)]: value });
  }
  return byLayer;
}

function requireKnown(name: string, names: readonly string[]): void {
  if (names.includes(name)) return;
  throw new WeirError(
    "InvalidArgument",
    `Cannot use the layer "${name}": expected one of ${names.join(", ")}`,
  );
}
