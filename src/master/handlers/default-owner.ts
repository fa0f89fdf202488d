/**
 * Adds `master.defaultOwner` to the options of a mount that names no owner. The mount then shows it,
 * and keeps it whatever another leader's configuration says.
 */
import { defaultRightsOf } from "../../lib/default-rights.ts";
import type { Command, CommandOf } from "../../rpc/protocol/commands.ts";
import type { PointReader } from "../metastore/types.ts";
import { mountOf } from "../state/core/queries.ts";

type Options = Readonly<Record<string, string>>;
type Change = Pick<CommandOf<"updateMount">, "set" | "unset">;

/** Returns the options of a new mount or layer. `owner` is `UID:GID`. */
export function optionsWithOwner(
  ufs: { readonly uri: string; readonly options: Options },
  owner: string | undefined,
): Options {
  if (owner === undefined || defaultRightsOf(ufs) === undefined) return ufs.options;
  const [uid, gid] = owner.split(":") as [string, string];
  return { uid, gid, ...ufs.options };
}

/** Completes a `mount` or `updateMount` command, and returns any other unchanged. */
export function withDefaultOwner(
  reader: PointReader,
  command: Command,
  owner: string | undefined,
): Command {
  if (owner === undefined) return command;
  if (command.kind === "mount") {
    const layers = command.layers?.map((each) => ({
      ...each,
      options: optionsWithOwner(each, owner),
    }));
    return layers
      ? { ...command, layers }
      : { ...command, options: optionsWithOwner(command, owner) };
  }
  const mount = command.kind === "updateMount" ? mountOf(reader, command.mount) : undefined;
  if (command.kind !== "updateMount" || mount === undefined) return command;
  const layers = command.layers?.map((change) => {
    const known = mount.layers?.find(({ name }) => name === change.name);
    if (known !== undefined) return { ...change, ...resetToOwner(known.uri, change, owner) };
    return {
      ...change,
      set: optionsWithOwner({ uri: change.uri ?? "", options: change.set }, owner),
    };
  });
  return { ...command, ...resetToOwner(mount.uri, command, owner), layers };
}

/** Makes a change that removes `uid` or `gid` set it to the cluster's default. */
function resetToOwner(uri: string, { set, unset }: Change, owner: string): Change {
  const ids = optionsWithOwner({ uri, options: {} }, owner);
  const reset = Object.entries(ids).filter(([name]) => unset.includes(name));
  return {
    set: { ...set, ...Object.fromEntries(reset) },
    unset: unset.filter((name) => !Object.hasOwn(ids, name)),
  };
}
