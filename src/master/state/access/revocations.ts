/** Commands for revoking certificates and rotating the cluster secret. */
import { decode, encode, type Schema } from "../../../lib/codec/schema.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { type Revocation, revocations } from "../../../rpc/protocol/revocations.ts";
import type { KeyRange, PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { allMountsRange, allStagingRange, revocationsKey, userRange } from "../core/keys.ts";
import { account, type Mount, mount, staging } from "../core/model.ts";

export function revocationsOf(reader: PointReader): readonly Revocation[] {
  return reader.read(revocations, revocationsKey) ?? [];
}

export function addRevocations({ state }: Context, command: CommandOf<"addRevocations">): void {
  const known = revocationsOf(state);
  const ids = new Set<string | undefined>(known.map(({ id }) => id));
  if (ids.has(command.unless)) refuse("Stale", "another rotation has retired the secret");
  const added = command.revocations.filter(({ id }) => !ids.has(id));
  if (added.length > 0) state.write(revocations, revocationsKey, [...known, ...added]);
}

/** Transforms a value that may be encrypted. `purpose` is that of `sealText`. */
type Change = (value: string, purpose: string) => string;

function sealedTable<T>(range: KeyRange, schema: Schema<T>, map: (row: T, change: Change) => T) {
  return {
    range,
    /** Returns the encoded row with `change` applied to each of its credentials. */
    map: (row: Uint8Array, change: Change) =>
      encode(schema, map(decode(schema, row, range.from), change)),
  };
}

function mapOptions<T extends Pick<Mount, "options">>(ufs: T, change: Change): T {
  const entries = Object.entries(ufs.options).map(
    ([key, value]) => [key, change(value, key)] as const,
  );
  return { ...ufs, options: Object.fromEntries(entries) };
}

function mapMount<T extends Pick<Mount, "options" | "layers">>(row: T, change: Change): T {
  return {
    ...mapOptions(row, change),
    layers: row.layers?.map((each) => mapOptions(each, change)),
  };
}

/** All tables with encrypted values. Mounts come first, because new staging rows copy from them. */
export const sealedTables = [
  sealedTable(allMountsRange, mount, mapMount),
  sealedTable(allStagingRange, staging, (row, change) => ({
    ...row,
    mount: mapMount(row.mount, change),
  })),
  sealedTable(userRange(undefined), account, (row, change) => ({
    ...row,
    tokens: row.tokens.map((each) => ({
      ...each,
      sealed: each.sealed && change(each.sealed, each.id),
    })),
  })),
];

export function reseal({ state }: Context, { key, changes }: CommandOf<"reseal">): void {
  const table = sealedTables.find(({ range }) => key >= range.from && key < range.to);
  if (table === undefined) refuse("InvalidArgument", "the row has no credentials");
  const row = state.get(key);
  const replacements = new Map(changes.map(({ from, to }) => [from, to]));
  if (row !== undefined)
    state.put(
      key,
      table.map(row, (value) => replacements.get(value) ?? value),
    );
}
