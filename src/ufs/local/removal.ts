/**
 * Taking names out of a local directory, for good or aside, where the bytes stay readable.
 *
 * Invariants
 * 1. What is asked for a file never takes a directory, and the other way round.
 * 2. `removeEmpty` takes nothing that somebody put into the directory.
 */
import { link, lstat, mkdir, opendir, rename, rmdir, unlink } from "node:fs/promises";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import type { Anchor } from "./anchor.ts";
import { needPermit } from "../errors.ts";
import { dropReplaced } from "./replaced.ts";
import { isOf } from "./stat.ts";
import { splitPath } from "../paths.ts";
import type { FileEnd, Going, Removal } from "../types.ts";

/** Names of a directory that are taken out before it is read on. */
const namesAtOnce = 1000;
/** rename(2) and link(2), where the file system or its owner does not let us put the file aside. */
const noAside = new Set(["EACCES", "EPERM", "EROFS", "EXDEV", "EMLINK", "ENOTSUP", "EOPNOTSUPP"]);

/** What a local store lends for its changes. */
export interface LocalChanges {
  /** Runs `use` on the opened directory, which it may change. */
  changing<T>(path: string, use: (anchor: Anchor) => Promise<T>): Promise<T>;
  readonly sync: (anchor: Anchor) => Promise<void>;
  readonly operation: string;
}

type FileRemoval = Extract<Removal, { of: "file" }> & Going;

/** Takes the file's name out. A directory, or a file with another fingerprint, is not what was to be removed: it stays. */
export async function removeFile(
  at: LocalChanges,
  path: string,
  what: FileRemoval,
): Promise<FileEnd> {
  const { parent, name } = splitPath(path);
  const { aside, fingerprint } = what;
  const keep = aside && ((put: PutAway) => putAside(at, aside.path, put));
  let changed: Pick<FileEnd, "isChanged"> = {};
  await whereThere(async () => {
    await at.changing(parent, async (anchor) => {
      const isOut = await takeOut({ anchor, name, fingerprint, keep }, what, at.operation);
      if (isOut) await at.sync(anchor);
      else if (fingerprint !== undefined) changed = { isChanged: true };
    });
  });
  return { aside: aside !== undefined && (await isThere(at, aside.path)), ...changed };
}

/** Moves a file to a host path. */
export type PutAway = (kept: Buffer) => Promise<void>;

interface Named {
  readonly anchor: Anchor;
  readonly name: string;
  readonly fingerprint: string | undefined;
  /** Has the file moved to where its bytes stay readable; false: that cannot be. */
  readonly keep: ((put: PutAway) => Promise<boolean>) | undefined;
}

/** False: it is not what was to be removed, and stays. */
export async function takeOut(
  { anchor, name, fingerprint, keep }: Named,
  going: Going,
  operation: string,
): Promise<boolean> {
  const host = anchor.child(name);
  const stat = await lstat(host, { bigint: true });
  const isOther = fingerprint !== undefined && !isOf(fingerprint, stat);
  if (stat.isDirectory() || isOther) return false;
  const isUnchanged = async () =>
    fingerprint === undefined || isOf(fingerprint, await lstat(host, { bigint: true }));
  let isOut = false;
  needPermit(going, operation);
  await dropReplaced(anchor, name, undefined);
  // Much may have happened by now: it is asked anew right before the name goes.
  const take = async (step: () => Promise<void>) => {
    isOut = await isUnchanged();
    needPermit(going, operation);
    if (isOut) await step();
  };
  const put = (kept: Buffer) => take(() => rename(host, kept));
  const isAside = keep !== undefined && stat.isFile() && (await keep(put));
  if (!isAside) await take(() => unlink(host));
  return isOut;
}

/**
 * Before a rename replaces the file `name`: gives it a second name aside, so that at no time it has none. A crash in
 * between leaves it under both.
 */
export async function keepAside(
  at: LocalChanges,
  from: { readonly anchor: Anchor; readonly name: string },
  asidePath: string,
): Promise<void> {
  const host = from.anchor.child(from.name);
  const stat = await lstatIfAny(host);
  if (stat?.isFile() !== true) return;
  await putAside(at, asidePath, async (kept) => {
    await link(host, kept).catch((thrown: unknown) => {
      // It was put there before a crash.
      if ((thrown as NodeJS.ErrnoException).code !== "EEXIST") throw thrown;
    });
  });
}

export async function isThere(at: LocalChanges, path: string): Promise<boolean> {
  const { parent, name } = splitPath(path);
  try {
    return await at.changing(
      parent,
      async (anchor) => (await lstatIfAny(anchor.child(name))) !== undefined,
    );
  } catch (thrown) {
    if (hasCode(thrown, "NotFound")) return false;
    throw thrown;
  }
}

/** False where the file cannot be put aside: who reads it then is told that it is gone. */
async function putAside(at: LocalChanges, path: string, put: PutAway): Promise<boolean> {
  const { parent, name } = splitPath(path);
  return whereAllowed(async () => {
    await makeShelf(at, parent);
    await at.changing(parent, async (anchor) => {
      await put(anchor.child(name));
      await at.sync(anchor);
    });
  });
}

/** Makes the directory aside; false: the store does not let us. */
export function hasShelf(at: LocalChanges, path: string): Promise<boolean> {
  return whereAllowed(() => makeShelf(at, path));
}

async function makeShelf(at: LocalChanges, path: string): Promise<void> {
  await at.changing("", async (root) => {
    // Bytes that were deleted are shown to nobody but us.
    await mkdir(root.child(path), 0o700).catch((thrown: unknown) => {
      if ((thrown as NodeJS.ErrnoException).code !== "EEXIST") throw thrown;
    });
  });
}

export async function whereAllowed(change: () => Promise<void>): Promise<boolean> {
  try {
    await change();
    return true;
  } catch (thrown) {
    if (noAside.has(systemCode(thrown) ?? "")) return false;
    throw thrown;
  }
}

export function systemCode(thrown: unknown): string | undefined {
  if (thrown instanceof WeirError) return systemCode(thrown.cause);
  return (thrown as NodeJS.ErrnoException | undefined)?.code;
}

/** Removes the directory if nothing lies in it but what is ours and hidden. */
export async function removeEmpty(at: LocalChanges, path: string, going: Going): Promise<void> {
  await whereThere(async () => {
    const { parent, name } = splitPath(path);
    const { names, hidden } = await namesIn(at, path, 1);
    if (names.length > 0) return;
    await at.changing(path, async (anchor) => {
      for (const each of hidden) {
        needPermit(going, at.operation);
        await unlink(anchor.child(each));
      }
    });
    await removeDirectory(at, { parent, name }, going).catch((thrown: unknown) => {
      if (!hasCode(thrown, "NotEmpty")) throw thrown;
    });
  });
}

async function removeDirectory(
  at: LocalChanges,
  { parent, name }: { parent: string; name: string },
  going: Going,
): Promise<void> {
  await at.changing(parent, async (anchor) => {
    needPermit(going, at.operation);
    await rmdir(anchor.child(name));
    await at.sync(anchor);
  });
}

/** At most `limit` names of a directory, and of those the hidden ones apart. */
async function namesIn(
  at: LocalChanges,
  path: string,
  limit: number,
): Promise<{ names: string[]; hidden: string[] }> {
  return at.changing(path, async (anchor) => {
    const names: string[] = [];
    const hidden: string[] = [];
    const directory = await opendir(anchor.self.toString("latin1"), {
      encoding: "latin1",
    });
    for await (const { name } of directory) {
      (name.startsWith(temporaryPrefix) ? hidden : names).push(name);
      if (names.length >= limit || hidden.length >= namesAtOnce) break;
    }
    return { names, hidden };
  });
}

export async function lstatIfAny(host: Buffer) {
  try {
    return await lstat(host);
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw thrown;
  }
}

export async function whereThere(change: () => Promise<void>): Promise<void> {
  try {
    await change();
  } catch (thrown) {
    if (!hasCode(thrown, "NotFound", "NotDirectory")) throw thrown;
  }
}
