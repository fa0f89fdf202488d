/**
 * A UFS on a local or locally mounted directory.
 *
 * Invariants
 * 1. Nothing outside the root is accessed: ".." is rejected and symbolic links are never followed.
 * 2. Writes are atomic and durable: write a temporary file, fsync, rename, fsync the directory. Appends,
 *    and edits of a file with other hard links, are restartable instead of atomic (in-place.ts).
 * 3. `read` verifies the file's fingerprint after reading each chunk and before yielding it.
 * 4. An operation on a disk that is absent fails with `Unavailable` (disks.ts).
 *
 * Ownership is set only if the process has permission. Times are set with the precision of a
 * double, about a quarter of a microsecond.
 */
import type { BigIntStats } from "node:fs";
import { opendir, rename, symlink, unlink, writeFile } from "node:fs/promises";
import { hasCode, toWeirError, undefinedOn, WeirError } from "../../lib/errors.ts";
import { isStagingPath, isUnlinkedPath, temporaryPrefix } from "../../lib/reserved-names.ts";
import type { HiddenKey } from "../object-store/encrypting-store.ts";
import { type Anchor, hasDescriptorPaths, withEntry, temporaryName } from "./anchor.ts";
import { conflictError, requireExpected } from "../conditions.ts";
import { requirePermit, refuseIfAborted } from "../errors.ts";
import { applyToEntry, applyToOpenEntry, unfinishedDirectoryMode } from "./attributes.ts";
import { type HostBoundary, resolveRoot } from "./boundary.ts";
import {
  requireExpectedEntry,
  openRegular,
  publish,
  readOpened,
  replaceFile,
  requireSameFile,
} from "./content.ts";
import { LocalDirectories } from "./directories.ts";
import { absentDisk, LocalDisks } from "./disks.ts";
import { EditRecord } from "./edit-record.ts";
import { editFile, isEditOf, readKeptVersion } from "./in-place.ts";
import { areLinked, linkFile } from "./hard-links.ts";
import { createFiles } from "./batch-create.ts";
import { removeFiles } from "./batch-delete.ts";
import { readIntendedOwner, exportProperties } from "./xattrs.ts";
import { LocalListing } from "./listing.ts";
import { ownChanges } from "./own-changes.ts";
import { sweepDirectory } from "./sweep.ts";
import { areOfOneFile, entryOf, findEntry, fingerprintOf, type Found, sizeOf } from "./stat.ts";
import { dropReplaced, moveReplaced, openVersion, replacedPlace } from "./replaced.ts";
import { isNearlyFull, isPresent, retainRenameTarget, removeEmpty, removeFile } from "./removal.ts";
import {
  cannot,
  cannotRename,
  componentsOf,
  joinPath,
  requireBelowRoot,
  rejectExchangePath,
  requireTargetOutsideSource,
  quoteUfsPath,
  splitPath,
} from "../paths.ts";
import type {
  Conditional,
  CreateOptions,
  NewFile,
  FileDeleteResult,
  FileToRemove,
  OperationControl,
  LinkOptions,
  LocalDisk,
  MkdirOptions,
  Move,
  PortableProperties,
  ReadOptions,
  Removal,
  SweepOptions,
  SweepPage,
  UfsAttributes,
  UnderFileSystem,
  WriteOptions,
} from "../types.ts";
import {
  type ListOptions,
  type UfsListEntry,
  type UfsPage,
  type UfsStat,
  defaultDirectory,
} from "../entries.ts";
import { syncPath } from "../../lib/os/file-io.ts";

/** Number of concurrent stat calls per listing. */
const listingConcurrency = 32;
/** A page ends early once its ACLs and other attributes reach this size, so that it fits in a message. */
const maxPageAclBytes = 256 * 1024;

interface OpenDirectory {
  readonly path: string;
  readonly anchor: Anchor;
}

export class LocalFileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly = false;
  readonly #directories: LocalDirectories;
  readonly #hiddenKey: HiddenKey | undefined;
  readonly #listing = new LocalListing();

  private constructor(uri: string, directories: LocalDirectories, hiddenKey?: HiddenKey) {
    this.uri = uri;
    this.#directories = directories;
    this.#hiddenKey = hiddenKey;
  }

  /**
   * Opens the UFS at the absolute path `directory`.
   * @throws WeirError `NotFound`, `NotDirectory` or `PermissionDenied`; `Unavailable` if the
   *   directory is no longer on the disk that `disks` has for it
   */
  static async open(
    uri: string,
    directory: Buffer,
    boundary?: HostBoundary,
    disks: readonly LocalDisk[] = [],
    hiddenKey?: HiddenKey,
  ): Promise<LocalFileSystem> {
    const operation = `Cannot use ${uri}`;
    try {
      const { root, hidden } = await resolveRoot(directory, boundary, operation);
      const directories = new LocalDirectories(new LocalDisks({ uri, root }, disks), hidden);
      const ufs = new LocalFileSystem(uri, directories, hiddenKey);
      await ufs.#directories.within("", operation, () => Promise.resolve());
      return ufs;
    } catch (thrown) {
      if (isMissing(thrown)) {
        const disk = disks.find(({ path }) => path === "");
        if (disk !== undefined)
          throw absentDisk(disk, operation, `there is no directory "${directory.toString()}"`);
        const missing = (thrown as NodeJS.ErrnoException).code === "ENOENT";
        throw new WeirError(
          missing ? "NotFound" : "NotDirectory",
          `${operation}: there is ${missing ? "nothing" : "no directory"} at "${directory.toString()}", expected an existing directory`,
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
      for (let { after = "" } = options; ;) {
        const { names, last } = await this.#listing.next(path, anchor, {
          ...options,
          after,
          operation,
        });
        const visible = names.filter((name) => !this.#directories.isHidden(joinPath(path, name)));
        const page = await this.#pageOf({ path, anchor }, visible, options.signal, operation);
        if (page.entries.length > 0 || last) return { ...page, last: last && page.last };
        // All entries of this page are hidden or were deleted after the scan, so try the next page.
        after = names.at(-1)!;
      }
    });
  }

  async #pageOf(
    directory: OpenDirectory,
    names: readonly string[],
    signal: AbortSignal | undefined,
    operation: string,
  ): Promise<UfsPage> {
    const entries: UfsListEntry[] = [];
    let aclBytes = 0;
    for (let at = 0; at < names.length; at += listingConcurrency) {
      if (aclBytes >= maxPageAclBytes) return { entries, last: false };
      refuseIfAborted(signal, operation);
      const batch = names.slice(at, at + listingConcurrency);
      const stats = await Promise.all(batch.map((name) => this.#listed(directory, name)));
      for (const [index, stat] of stats.entries()) {
        if (stat !== undefined) entries.push({ name: batch[index]!, ...stat });
        for (const { name, value } of stat?.xattrs ?? [])
          aclBytes += name.length + (value?.length ?? 0);
        aclBytes += (stat?.acls?.access?.length ?? 0) + (stat?.acls?.defaults?.length ?? 0);
      }
    }
    return { entries, last: true };
  }

  /** Returns an entry's status. The bare mount point of an absent disk says nothing about rights. */
  async #listed(
    { path, anchor }: OpenDirectory,
    name: string,
  ): Promise<Omit<UfsListEntry, "name"> | undefined> {
    const child = joinPath(path, name);
    if (!this.#directories.disks.startsAt(child)) return entryOf(anchor, name);
    const stat = await this.stat(child).catch(undefinedOn("Unavailable", "PermissionDenied"));
    return stat ?? { ...defaultDirectory, mode: 0o700 };
  }

  async newDisks(listed?: string): Promise<readonly LocalDisk[]> {
    const found = await this.#directories.disks.findNew(listed, `Cannot use ${this.uri}`);
    return found.filter(({ path }) => !this.#directories.isHidden(path));
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const operation = cannot(this, "stat", path);
    if (this.#directories.isHidden(path)) return undefined;
    return this.#directories
      .at(path, operation, (_, anchor, name) => entryOf(anchor, name || ".", { withDevice: true }))
      .catch(undefinedOn("NotFound", "NotDirectory"));
  }

  propertiesOf(path: string): Promise<PortableProperties | undefined> {
    return this.#directories.at(path, cannot(this, "stat", path), (host) =>
      exportProperties(host, this.#hiddenKey),
    );
  }

  intendedOwnerOf(path: string, fingerprint: string): Promise<number | undefined> {
    return this.#directories
      .at(path, cannot(this, "stat", path), (host) => readIntendedOwner(host, fingerprint))
      .catch(undefinedOn("NotFound", "NotDirectory"));
  }

  isEditOf(path: string, versions: { base: string; now: string }): Promise<boolean> {
    const operation = cannot(this, "stat", path);
    return this.#directories
      .at(path, operation, (_, anchor, name) => isEditOf({ anchor, name, operation }, versions))
      .catch(undefinedOn("NotFound", "NotDirectory", "InvalidArgument"))
      .then((isEdit) => isEdit === true);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    const openAt = (at: Buffer) => openRegular(at, operation);
    const { handle, isSaved } = await this.#directories.at(
      path,
      operation,
      async (host, anchor, name) =>
        name === "" || options.fingerprint === undefined
          ? { handle: await openAt(host), isSaved: false }
          : openVersion(anchor, name, options.fingerprint, openAt),
    );
    // Moving a file to a hidden path changes its ctime, and nobody records that.
    const isExact = options.isExact === true && !isSaved && !path.includes(temporaryPrefix);
    let { offset, length } = options;
    try {
      try {
        for await (const chunk of readOpened(handle, { ...options, isExact }, operation)) {
          [offset, length] = [offset + chunk.length, length - chunk.length];
          yield chunk;
        }
      } catch (thrown) {
        if (!hasCode(thrown, "Stale") || options.fingerprint === undefined) throw thrown;
        await using record = await this.#directories.at(path, operation, (_, anchor, name) =>
          EditRecord.open(anchor, name),
        );
        if (record?.keeps(options.fingerprint) !== true) throw thrown;
        yield* readKeptVersion(record, handle, { ...options, offset, length }, thrown);
      }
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
    rejectExchangePath(path, operation);
    const { parent, name } = this.#target(path, operation);
    await this.#directories.makeParents(parent, operation, options);
    return this.#directories.changing(parent, operation, async (anchor) => {
      const { isEdit = false, expected, retainAt, keeps: fingerprint = "", signal } = options;
      const changes = this.#directories.changes(operation);
      const placing = {
        ...options,
        retain:
          retainAt === undefined
            ? undefined
            : () => retainRenameTarget(changes, anchor.child(name), { path: retainAt, must: true }),
        hiddenKey: this.#hiddenKey,
        inPlace: isStagingPath(path),
      };
      const replace = (bytes: AsyncIterable<Uint8Array>) =>
        replaceFile({ anchor, path }, bytes, placing, operation);
      // A retained file is a hard link, which must keep the old bytes.
      if (!isEdit || !expected || retainAt !== undefined || !hasDescriptorPaths)
        return replace(source);
      const readKept = () =>
        this.read(path, { offset: 0, length: sizeOf(fingerprint), fingerprint, signal });
      return editFile({ anchor, name, operation }, source, options, { replace, readKept });
    });
  }

  createFiles(files: readonly NewFile[], options: CreateOptions): Promise<(string | undefined)[]> {
    const operation = cannot(this, "write files under", "");
    return createFiles(this.#directories.changes(operation), files, options, (path) => {
      rejectExchangePath(path, operation);
      return this.#target(path, operation).name;
    });
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    const operation = cannot(this, "delete the previous version of", path);
    const { parent, name } = this.#target(path, operation);
    await this.#directories.changing(parent, operation, async (anchor) => {
      const previous = await findEntry(replacedPlace({ anchor, path }));
      if (previous === undefined) return;
      await ownChanges.changing([previous], () => dropReplaced(anchor, name, fingerprint));
    });
  }

  sweep(path: string, options: SweepOptions): Promise<SweepPage> {
    return sweepDirectory(this.#directories, path, options, cannot(this, "clean up", path));
  }

  async delete(path: string, options: Removal & OperationControl): Promise<FileDeleteResult> {
    const operation = cannot(this, "delete", path);
    if (!isUnlinkedPath(path)) this.#target(path, operation);
    const changes = this.#directories.changes(operation);
    if (options.of === "file") return removeFile(changes, path, options);
    await removeEmpty(changes, path, options);
    return { movedToUnlinkedPath: false };
  }

  isNearlyFull(): Promise<boolean> {
    return isNearlyFull(this.#directories.changes(cannot(this, "stat", "")));
  }

  deleteFiles(
    files: readonly FileToRemove[],
    control: OperationControl,
  ): Promise<readonly FileDeleteResult[]> {
    const changes = this.#directories.changes(cannot(this, "delete files under", ""));
    return removeFiles(changes, files, control, (path) => {
      const operation = cannot(this, "delete", path);
      if (!isUnlinkedPath(path)) this.#target(path, operation);
      return operation;
    });
  }

  async rename(
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<{ movedToUnlinkedPath: boolean }> {
    const operation = cannotRename(this, from, to);
    const source = this.#target(from, operation);
    const target = this.#target(to, operation);
    requireTargetOutsideSource(from, to, operation);
    for (const path of [from, to]) {
      this.#directories.requireVisible(path, operation, { isMoved: true });
    }
    const changes = this.#directories.changes(operation);
    const { unlinked } = options;
    const done = async () => ({
      movedToUnlinkedPath: unlinked !== undefined && (await isPresent(changes, unlinked.path)),
    });
    const present = await this.stat(from);
    if (present === undefined) {
      requireExpected(options.source, undefined, operation);
      if ((await this.stat(to)) !== undefined) return done();
      throw new WeirError("NotFound", `${operation}: there is no ${quoteUfsPath(from)}`);
    }
    await this.#directories.makeParents(target.parent, operation, options);
    const move = () =>
      this.#directories.changing(source.parent, operation, (sourceAnchor) =>
        this.#directories.changing(target.parent, operation, async (targetAnchor) => {
          const check = async (found?: Found) => {
            // Directories need no check: rename(2) lets them replace only an empty directory.
            if (options.of === "directory") return;
            const requireSource =
              options.isSourceGrowing === true ? requireSameFile : requireExpectedEntry;
            await requireSource(sourceAnchor, source.name, options.source, operation);
            if (found) requireExpected(options.expected, fingerprintOf(found.stat), operation);
            else await requireExpectedEntry(targetAnchor, target.name, options.expected, operation);
          };
          const [old, next] = [sourceAnchor.child(source.name), targetAnchor.child(target.name)];
          const place = { anchor: sourceAnchor, path: from };
          const [moved, previous, replaced] = await Promise.all([
            present.kind === "file" ? findEntry(place) : undefined,
            findEntry(replacedPlace(place)),
            options.expected ? findEntry({ anchor: targetAnchor, path: to }) : undefined,
          ]);
          await ownChanges.changing(
            [moved && { ...moved, movedTo: next, isKept: true }, previous, replaced],
            async () => {
              requirePermit(options, operation);
              if (unlinked !== undefined) {
                await check(replaced);
                await retainRenameTarget(changes, next, unlinked);
              }
              // Weir may keep the file's previous version under a hidden name. Move the previous
              // version first: a retry that finds the file already renamed would skip this step.
              if (previous !== undefined)
                await moveReplaced([sourceAnchor, source.name], [targetAnchor, target.name]);
              await check();
              requirePermit(options, operation);
              // On a file system that ignores case, two spellings of one name would pass for two links.
              const mayBeLinked = present.hostFile !== undefined && !isSameSpelling(from, to);
              await (mayBeLinked && (await areLinked(old, next)) ? unlink(old) : rename(old, next));
            },
          );
          await syncPath(targetAnchor.self);
          if (source.parent !== target.parent) await syncPath(sourceAnchor.self);
        }),
      );
    // Moving a directory updates its ".." entry, so the directory itself must be writable.
    if (present.kind === "directory") await this.#directories.changing(from, operation, move);
    else await move();
    return done();
  }

  async mkdir(path: string, attributes?: UfsAttributes, control: MkdirOptions = {}): Promise<void> {
    const operation = cannot(this, "make directory", path);
    rejectExchangePath(path, operation);
    const { parent } = this.#target(path, operation);
    await this.#directories.makeParents(parent, operation, control);
    // Keep the directory private until it has its owner and ACLs.
    const mode = attributes?.mode === undefined ? undefined : unfinishedDirectoryMode;
    await this.#directories.make(path, operation, {
      ...control,
      mode,
      isExclusive: control.expected === null,
    });
    if (attributes === undefined) return;
    await this.#directories.at(path, operation, (host) =>
      applyToEntry(host, attributes, (stat) => {
        if (!stat.isDirectory()) throw replacedError(operation);
        requirePermit(control, operation);
      }),
    );
  }

  async symlink(path: string, target: string, control: LinkOptions = {}): Promise<void> {
    const operation = cannot(this, "make symbolic link", path);
    rejectExchangePath(path, operation);
    const { parent, name } = this.#target(path, operation);
    await this.#directories.makeParents(parent, operation, control);
    await this.#directories.changing(parent, operation, async (anchor) => {
      const present = await entryOf(anchor, name);
      if (present?.target === target) return;
      const hidden = anchor.child(temporaryName());
      await symlink(Buffer.from(target, "latin1"), hidden);
      try {
        await applyToEntry(hidden, control.attributes ?? {}, (stat) => {
          if (!stat.isSymbolicLink()) throw replacedError(operation);
        });
        const old = present?.hostFile === undefined ? undefined : await findEntry({ anchor, path });
        await ownChanges.changing([old], () =>
          publish(hidden, { anchor, name }, control, operation),
        );
      } catch (thrown) {
        await unlink(hidden).catch(() => undefined);
        throw thrown;
      }
      await syncPath(anchor.self);
    });
  }

  async link(
    path: string,
    from: string,
    options: Conditional & { readonly source: string },
  ): Promise<string | undefined> {
    const operation = cannot(this, "make hard link", path);
    rejectExchangePath(path, operation);
    const { parent, name } = this.#target(path, operation);
    if ((await this.stat(from)) === undefined) return undefined;
    await this.#directories.makeParents(parent, operation, options);
    return this.#directories.at(from, operation, (host, sourceAnchor) =>
      this.#directories.changing(parent, operation, async (anchor) => {
        const [source, replaced] = await Promise.all([
          findEntry({ anchor: sourceAnchor, path: from }),
          options.expected ? findEntry({ anchor, path }) : undefined,
        ]);
        const changed = [source && { ...source, getsLink: true }, replaced];
        const fingerprint = await ownChanges.changing(changed, () =>
          linkFile(host, { anchor, name }, options, operation),
        );
        if (fingerprint !== undefined) await syncPath(anchor.self);
        return fingerprint;
      }),
    );
  }

  async setAttributes(
    path: string,
    attributes: UfsAttributes,
    control: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    const check = (stat: BigIntStats) => {
      const { expected, sameFileAs } = control;
      requireExpected(expected, fingerprintOf(stat), operation);
      if (sameFileAs !== undefined && !areOfOneFile(sameFileAs, fingerprintOf(stat)))
        throw conflictError(operation);
      requirePermit(control, operation);
    };
    return this.#directories.at(path, operation, (host, anchor) =>
      withEntry(host, async (entry) => {
        const stat = await entry.stat();
        const changed = await ownChanges.changing([{ anchor, path, stat }], () =>
          applyToOpenEntry(entry, attributes, check, stat),
        );
        await ownChanges.changed(stat, changed);
        return fingerprintOf(changed);
      }),
    );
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
    requireBelowRoot(path, operation);
    componentsOf(path, operation);
    this.#directories.requireVisible(path, operation);
    return splitPath(path);
  }
}

function isSameSpelling(one: string, other: string): boolean {
  const fold = (path: string) => Buffer.from(path, "latin1").toString().normalize().toLowerCase();
  return fold(one) === fold(other);
}

function replacedError(operation: string): WeirError {
  return new WeirError("AlreadyExists", `${operation}: another program has just replaced it`);
}

function isMissing(thrown: unknown): boolean {
  const code = (thrown as NodeJS.ErrnoException | null)?.code;
  return code === "ENOENT" || code === "ENOTDIR" || code === "NotFound" || code === "NotDirectory";
}
