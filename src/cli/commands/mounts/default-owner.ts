/** Tells the user of `weir fs mount` who will own the objects that other programs have written. */
import type { Mount } from "../../../api/schemas/mounts.ts";
import { defaultRightsOf } from "../../../lib/default-rights.ts";
import { shellWord } from "../../../lib/shell-word.ts";
import { localUserNames } from "../../users.ts";

/** Returns two lines for the mount, or each of its layers, whose files may store no owner. */
export async function defaultOwnerLines(mount: Mount): Promise<string[]> {
  const names = await localUserNames();
  const octal = (mode: number) => mode.toString(8).padStart(4, "0");
  return (mount.layers ?? [{ ...mount, name: undefined }]).flatMap(({ name, ...ufs }) => {
    const defaults = defaultRightsOf(ufs);
    if (defaults === undefined) return [];
    const { uid, gid, fileMode, directoryMode } = defaults;
    const [where, key] = name === undefined ? ["", ""] : [` in ${name}`, `${name}.`];
    const ids = `uid ${uid}, gid ${gid}`;
    const owner = names.has(uid) ? `${names.get(uid)!} (${ids})` : ids;
    return [
      `Objects without an owner${where} belong to ${owner}, with modes ${octal(fileMode)} and ${octal(directoryMode)}.`,
      `To change that: weir fs update-mount ${shellWord(mount.path)} -o ${key}uid=UID -o ${key}gid=GID`,
    ];
  });
}
