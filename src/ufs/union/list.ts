/**
 * Merges the listings of a union's layers, page by page.
 *
 * Invariant: no name is skipped. If a layer has further pages, the merged page does not go past the
 * last name received from that layer.
 *
 * Escaped names (lib/escaped-names.ts) sort differently in some layers, so two layers may return
 * the same name in different pages. One page then does not show which layer takes precedence, and
 * the caller must look the name up.
 */
import { isEscaped, mayListOutOfOrder } from "../../lib/escaped-names.ts";
import { escapedSortKey } from "../object-store/names.ts";
import type { ListOptions, UfsListEntry } from "../entries.ts";
import { inUnion, type UnionLayer } from "./fingerprints.ts";
import { withLayerName } from "./layers.ts";
import { isPublic } from "../../rpc/inode-rules/rights.ts";

export interface MergedNames {
  readonly names: readonly {
    readonly name: string;
    /**
     * The entry from the highest-priority layer. Undefined if the listings cannot show which layer
     * that is, or its rights; the caller must then look the name up.
     */
    readonly shown: UfsListEntry | undefined;
  }[];
  /** Cursor for the next page; undefined on the last page. */
  readonly upTo: string | undefined;
}

/**
 * Returns one merged page of about `limit` names. Each entry comes from the highest-priority layer
 * that has the name and for which `counts` returns true.
 */
export async function mergedNames(
  layers: readonly UnionLayer[],
  path: string,
  options: ListOptions & { counts: (name: string, layer: UnionLayer) => boolean },
): Promise<MergedNames> {
  const { counts, ...range } = options;
  const pages = await Promise.all(
    layers.map(async (layer) => {
      const page = await withLayerName(layer, layer.ufs.list(path, range));
      return { layer, ...page, after: page.after ?? page.entries.at(-1)?.name };
    }),
  );
  const ends = pages.flatMap(({ last, after }) => (last || after === undefined ? [] : [after]));
  const shown = new Map<string, UfsListEntry>();
  const guarded = new Set<string>();
  for (const { layer, entries } of pages) {
    for (const entry of entries) {
      if (!counts(entry.name, layer)) continue;
      const upper = shown.get(entry.name);
      if (upper === undefined) shown.set(entry.name, inUnion(layer, entry));
      else if (
        upper.kind === "directory" &&
        entry.kind === "directory" &&
        upper.attributesPending !== true
      ) {
        // The lower directory may restrict the rights of the upper one.
        if (entry.attributesPending === true || !isPublic(entry)) guarded.add(entry.name);
      }
    }
  }
  const ordinary = [...shown.keys()].filter((name) => !mayListOutOfOrder(name)).sort();
  if (ordinary.length > options.limit) ends.push(ordinary[options.limit - 1]!);
  const upTo = ends.length === 0 ? undefined : ends.reduce((a, b) => (a < b ? a : b));
  const isWithin = (name: string) =>
    upTo === undefined ||
    name <= upTo ||
    (isEscaped(name) ? escapedSortKey(name) <= upTo : mayListOutOfOrder(name));
  const names = [...shown.keys()].filter(isWithin).sort();
  const isAsked = (name: string) =>
    guarded.has(name) || (mayListOutOfOrder(name) && layers.length > 1);
  return {
    names: names.map((name) => ({ name, shown: isAsked(name) ? undefined : shown.get(name) })),
    upTo,
  };
}
