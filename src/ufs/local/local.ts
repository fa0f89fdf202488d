/**
 * A local (or locally mounted) directory as an under file system.
 *
 * Invariants
 * 1. Nothing outside the root is read or changed: no "..", and no symbolic link is followed, neither in the middle of a
 *    path nor at its end.
 * 2. A file appears under its name whole and durable, or not at all: bytes go to a hidden name beside it, are fsynced,
 *    renamed, and the directory is fsynced.
 * 3. Every chunk that `read` yields was read before a check that the file still has its fingerprint.
 *
 * Ownership is set where the process may do so, and left alone where it may not. Times are set with the precision of a
 * double, which is a quarter of a microsecond.
 */
import { lstat, opendir, realpath, rename, symlink, unlink, writeFile } from "node:fs/promises";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { isStagingPath, isUnlinkedPath } from "../../lib/reserved-names.ts";
import { type Anchor, openItself } from "./anchor.ts";
import { needExpected } from "../conditions.ts";
import { needPermit, refuseIfAborted } from "../errors.ts";
import { applyToLink, applyToPath } from "./attributes.ts";
import {
  needEntry,
  openRegular,
  publish,
  readOpened,
  replaceFile,
  temporaryName,
} from "./content.ts";
import { LocalDirectories, syncDirectory } from "./directories.ts";
import { removeFiles } from "./batch-delete.ts";
import { readProperties } from "./xattrs.ts";
import { LocalListing } from "./listing.ts";
import { entryOf, fingerprintOf, toStat } from "./stat.ts";
import { dropReplaced, moveReplaced, openVersion } from "./replaced.ts";
import { isThere, keepAside, removeEmpty, removeFile } from "./removal.ts";
import {
  cannot,
  cannotRename,
  componentsOf,
  needBelowRoot,
  needLasting,
  needOutside,
  shown,
  splitPath,
} from "../paths.ts";
import type {
  Conditional,
  FileEnd,
  FileToRemove,
  Going,
  LinkOptions,
  ListOptions,
  Move,
  PortableProperties,
  ReadOptions,
  Removal,
  UfsAttributes,
  UfsListEntry,
  UfsPage,
  UfsStat,
  UnderFileSystem,
  WriteOptions,
} from "../types.ts";

/** Stats in flight at once in one listing. */
const listingConcurrency = 32;

export class LocalFileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly = false;
  readonly #directories: LocalDirectories;
  readonly #listing = new LocalListing();

  private constructor(uri: string, directories: LocalDirectories) {
    this.uri = uri;
    this.#directories = directories;
  }

  /**
   * @param directory bytes of an absolute path
   * @throws WeirError `NotFound` or `NotDirectory` when there is no directory, `PermissionDenied` when it is closed
   */
  static async open(uri: string, directory: Buffer): Promise<LocalFileSystem> {
    const operation = `Cannot use ${uri}`;
    try {
      const root = await realpath(directory, { encoding: "latin1" });
      const ufs = new LocalFileSystem(uri, new LocalDirectories(root));
      await ufs.#directories.within("", operation, () => Promise.resolve());
      return ufs;
    } catch (thrown) {
      if (isMissing(thrown)) {
        const missing = (thrown as NodeJS.ErrnoException).code === "ENOENT";
        throw new WeirError(
          missing ? "NotFound" : "NotDirectory",
          `${operation}: there is ${missing ? "nothing" : "no directory"} at "${directory.toString()}", wanted an existing directory`,
          { cause: thrown },
        );
      }
      throw toWeirError(thrown, operation);
    }
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const operation = cannot(this, "list", path);
    return this.#directories.within(path, operation, async (anchor) => {
      if (options.limit === 0) {
        await (await opendir(anchor.self)).close();
        return { entries: [], last: false };
      }
      for (let { after = "" } = options; ; ) {
        const { names, last } = await this.#listing.next(path, anchor, {
          ...options,
          after,
          operation,
        });
        const entries = await this.#entriesOf(anchor, names, options.signal, operation);
        if (entries.length > 0 || last) return { entries, last };
        // All of them are gone since.
        after = names.at(-1)!;
      }
    });
  }

  async #entriesOf(
    anchor: Anchor,
    names: readonly string[],
    signal: AbortSignal | undefined,
    operation: string,
  ): Promise<UfsListEntry[]> {
    const entries: UfsListEntry[] = [];
    for (let at = 0; at < names.length; at += listingConcurrency) {
      refuseIfAborted(signal, operation);
      const batch = names.slice(at, at + listingConcurrency);
      const stats = await Promise.all(batch.map((name) => entryOf(anchor, name)));
      for (const [index, stat] of stats.entries()) {
        if (stat !== undefined) entries.push({ name: batch[index]!, ...stat });
      }
    }
    return entries;
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const operation = cannot(this, "stat", path);
    try {
      return await this.#directories.at(path, operation, async (host, anchor, name) =>
        name === ""
          ? toStat(await lstat(host, { bigint: true }), undefined)
          : entryOf(anchor, name),
      );
    } catch (thrown) {
      if (hasCode(thrown, "NotFound", "NotDirectory")) return undefined;
      throw thrown;
    }
  }

  propertiesOf(path: string): Promise<PortableProperties | undefined> {
    return this.#directories.at(path, cannot(this, "stat", path), readProperties);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    const handle = await this.#directories.at(path, operation, (host, anchor, name) => {
      const openAt = (at: Buffer) => openRegular(at, operation);
      return name === "" || options.fingerprint === undefined
        ? openAt(host)
        : openVersion(anchor, name, options.fingerprint, openAt);
    });
    try {
      yield* readOpened(handle, options, operation);
    } catch (thrown) {
      throw toWeirError(thrown, operation);
    } finally {
      await handle.close();
    }
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: WriteOptions,
  ): Promise<string> {
    const operation = cannot(this, "write", path);
    needLasting(path, operation);
    const { parent, name } = this.#target(path, operation);
    await this.#directories.makeParents(parent, operation, options);
    return this.#directories.changing(parent, operation, (anchor) =>
      replaceFile(anchor, name, source, { ...options, inPlace: isStagingPath(path) }, operation),
    );
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    const operation = cannot(this, "forget what was replaced at", path);
    const { parent, name } = this.#target(path, operation);
    await this.#directories.changing(parent, operation, (anchor) =>
      dropReplaced(anchor, name, fingerprint),
    );
  }

  async delete(path: string, what: Removal & Going): Promise<FileEnd> {
    const operation = cannot(this, "delete", path);
    if (!isUnlinkedPath(path)) this.#target(path, operation);
    const changes = this.#directories.changes(operation);
    switch (what.of) {
      case "file":
        return removeFile(changes, path, what);
      case "emptyDirectory":
        await removeEmpty(changes, path, what);
        return { aside: false };
    }
  }

  deleteFiles(files: readonly FileToRemove[], going: Going): Promise<readonly FileEnd[]> {
    const changes = this.#directories.changes(cannot(this, "delete files of", ""));
    return removeFiles(changes, files, going, (path) => {
      const operation = cannot(this, "delete", path);
      if (!isUnlinkedPath(path)) this.#target(path, operation);
      return operation;
    });
  }

  async rename(from: string, to: string, how: Move & Going): Promise<{ aside: boolean }> {
    const operation = cannotRename(this, from, to);
    const source = this.#target(from, operation);
    const target = this.#target(to, operation);
    needOutside(from, to, operation);
    const changes = this.#directories.changes(operation);
    const { aside } = how;
    const done = async () => ({
      aside: aside !== undefined && (await isThere(changes, aside.path)),
    });
    const present = await this.stat(from);
    if (present === undefined) {
      needExpected(how.source, undefined, operation);
      if ((await this.stat(to)) !== undefined) return done();
      throw new WeirError("NotFound", `${operation}: there is no ${shown(from)}`);
    }
    await this.#directories.makeParents(target.parent, operation, how);
    const move = () =>
      this.#directories.changing(source.parent, operation, (sourceAnchor) =>
        this.#directories.changing(target.parent, operation, async (targetAnchor) => {
          const check = async () => {
            // rename(2) itself refuses to replace anything but an empty directory with a directory.
            if (how.of === "directory") return;
            await needEntry(sourceAnchor, source.name, how.source, operation);
            await needEntry(targetAnchor, target.name, how.expected, operation);
          };
          needPermit(how, operation);
          if (aside !== undefined) {
            await check();
            await keepAside(changes, { anchor: targetAnchor, name: target.name }, aside.path);
          }
          // First what goes along: once the name has moved, nobody would look for it here any more.
          await moveReplaced([sourceAnchor, source.name], [targetAnchor, target.name]);
          await check();
          needPermit(how, operation);
          await rename(sourceAnchor.child(source.name), targetAnchor.child(target.name));
          await syncDirectory(targetAnchor);
          if (source.parent !== target.parent) await syncDirectory(sourceAnchor);
        }),
      );
    // A directory that gets another parent is itself changed: its ".." is.
    if (present.kind === "directory") await this.#directories.changing(from, operation, move);
    else await move();
    return done();
  }

  async mkdir(path: string, attributes?: UfsAttributes, going: Going = {}): Promise<void> {
    const operation = cannot(this, "make directory", path);
    needLasting(path, operation);
    const { parent } = this.#target(path, operation);
    await this.#directories.makeParents(parent, operation, going);
    await this.#directories.make(path, operation, going);
    if (attributes !== undefined) await this.setAttributes(path, attributes, going);
  }

  async symlink(path: string, target: string, going: LinkOptions = {}): Promise<void> {
    const operation = cannot(this, "make symbolic link", path);
    needLasting(path, operation);
    const { parent, name } = this.#target(path, operation);
    await this.#directories.makeParents(parent, operation, going);
    await this.#directories.changing(parent, operation, async (anchor) => {
      const present = await entryOf(anchor, name);
      if (present?.target === target) return;
      const hidden = anchor.child(temporaryName());
      await symlink(Buffer.from(target, "latin1"), hidden);
      try {
        await applyToLink(hidden, await lstat(hidden, { bigint: true }), going.attributes ?? {});
        await publish(hidden, { anchor, name }, going, operation);
      } catch (thrown) {
        await unlink(hidden).catch(() => undefined);
        throw thrown;
      }
      await syncDirectory(anchor);
    });
  }

  async setAttributes(
    path: string,
    attributes: UfsAttributes,
    going: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    return this.#directories.at(path, operation, async (host) => {
      const itself = await openItself(host);
      try {
        const stat = await (itself?.handle.stat({ bigint: true }) ?? lstat(host, { bigint: true }));
        needExpected(going.expected, fingerprintOf(stat), operation);
        needPermit(going, operation);
        if (stat.isSymbolicLink()) await applyToLink(host, stat, attributes);
        else await applyToPath(itself?.path ?? host, stat, attributes);
        return fingerprintOf(
          await (itself?.handle.stat({ bigint: true }) ?? lstat(host, { bigint: true })),
        );
      } finally {
        await itself?.handle.close();
      }
    });
  }

  checkWritable(): Promise<void> {
    return this.#directories.changing("", `Cannot write to ${this.uri}`, async (anchor) => {
      const probe = anchor.child(temporaryName());
      await writeFile(probe, "", { flag: "wx", mode: 0o600 });
      await unlink(probe);
    });
  }

  close(): Promise<void> {
    return Promise.resolve();
  }

  #target(path: string, operation: string): { parent: string; name: string } {
    needBelowRoot(path, operation);
    componentsOf(path, operation);
    return splitPath(path);
  }
}

function isMissing(thrown: unknown): boolean {
  const code = (thrown as NodeJS.ErrnoException | null)?.code;
  return code === "ENOENT" || code === "ENOTDIR" || code === "NotFound" || code === "NotDirectory";
}
