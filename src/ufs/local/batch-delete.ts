/** Taking many files out of local directories, each as by itself, with every directory opened and made durable once. */
import { toWeirError, type WeirError } from "../../lib/errors.ts";
import type { Anchor } from "./anchor.ts";
import { needAnswers } from "../batch-delete.ts";
import {
  hasShelf,
  type LocalChanges,
  lstatIfAny,
  type PutAway,
  systemCode,
  takeOut,
  whereAllowed,
  whereThere,
} from "./removal.ts";
import { splitPath } from "../paths.ts";
import type { FileEnd, FileToRemove, Going } from "../types.ts";

/** `need` refuses a path that is none of a file, and says what opens a message about it. */
export async function removeFiles(
  at: LocalChanges,
  files: readonly FileToRemove[],
  going: Going,
  need: (path: string) => string,
): Promise<readonly FileEnd[]> {
  const kept = files.find(({ aside }) => aside !== undefined)?.aside;
  const shelf = kept && splitPath(kept.path).parent;
  const ends =
    shelf !== undefined && (await hasShelf(at, shelf))
      ? await at.changing(shelf, (anchor) => removeAll(at, { files, need, shelf: anchor }, going))
      : await removeAll(at, { files, need, shelf: undefined }, going);
  return needAnswers(ends);
}

interface Many {
  readonly files: readonly FileToRemove[];
  readonly need: (path: string) => string;
  /** The directory aside, if there is one. */
  readonly shelf: Anchor | undefined;
}

async function removeAll(
  at: LocalChanges,
  { files, need, shelf }: Many,
  going: Going,
): Promise<readonly FileEnd[]> {
  const errors = new Map<FileToRemove, WeirError | "changed">();
  const directories = new Map<string, FileToRemove[]>();
  for (const file of files) {
    const { parent } = splitPath(file.path);
    const others = directories.get(parent);
    if (others === undefined) directories.set(parent, [file]);
    else others.push(file);
  }
  for (const [directory, group] of directories) {
    const removal = at.changing(directory, async (anchor) => {
      for (const file of group) {
        const error = await removeOne(anchor, file, { need, shelf, going });
        if (error !== undefined) errors.set(file, error);
      }
      if (shelf !== undefined) await at.sync(shelf);
      await at.sync(anchor);
    });
    await whereThere(() => removal).catch((thrown: unknown) => {
      for (const file of group) errors.set(file, toWeirError(thrown, at.operation));
    });
  }
  const ends: FileEnd[] = [];
  for (const file of files) {
    const error = errors.get(file);
    const kept = file.aside && shelf?.child(splitPath(file.aside.path).name);
    // It may have been put there by an attempt that nobody heard of.
    const aside = kept !== undefined && (await lstatIfAny(kept)) !== undefined;
    if (error === "changed") ends.push({ aside, isChanged: true });
    else ends.push(error === undefined ? { aside } : { aside: false, error });
  }
  return ends;
}

/** Resolves with why the file stays. */
async function removeOne(
  anchor: Anchor,
  { path, fingerprint, aside }: FileToRemove,
  { need, shelf, going }: Omit<Many, "files"> & { readonly going: Going },
): Promise<WeirError | "changed" | undefined> {
  const { name } = splitPath(path);
  const kept = aside && shelf?.child(splitPath(aside.path).name);
  const keep = kept && ((put: PutAway) => whereAllowed(() => put(kept)));
  let operation = `Cannot delete "${path}"`;
  try {
    operation = need(path);
    const isOut = await takeOut({ anchor, name, fingerprint, keep }, going, operation);
    return isOut || fingerprint === undefined ? undefined : "changed";
  } catch (thrown) {
    const isGone =
      systemCode(thrown) === "ENOENT" && (await lstatIfAny(anchor.child(name))) === undefined;
    return isGone ? undefined : toWeirError(thrown, operation);
  }
}
