/**
 * Follows the directories of one step of a restore, in the past and in the present. It decides whether
 * the caller may enter each, gives existing ones their old rights, and creates missing ones.
 *
 * A *level* counts path components from the mount's root. The *top* is the level of the restored path.
 *
 * Invariant: a report names only what the caller could see both then and now, or what was the caller's
 * own. The rights of a directory without a marker are unknown, so it counts as one that they could not
 * list, but may search for their own files.
 */
import { isEscaped } from "../../../../lib/escaped-names.ts";
import type { InodeId } from "../../../../lib/ids.ts";
import { isOwner, mayAccess, permission } from "../../../../rpc/inode-rules/access.ts";
import { areSameRights, type Rights, withoutAcls } from "../../../../rpc/inode-rules/rights.ts";
import type { Timestamp } from "../../../../rpc/protocol/namespace.ts";
import {
  levelOf,
  type PastDirectory,
  type PastRun,
} from "../../../../rpc/protocol/types/restores.ts";
import { requireWriteIn } from "../../access/permissions.ts";
import { mayTraverse } from "../../access/visibility.ts";
import {
  type Context,
  createInode,
  patchInode,
  Refusal,
  requireWritable,
} from "../../context/context.ts";
import type { Inode } from "../../core/model.ts";
import {
  ancestorsOf,
  edgeOf,
  inodeOf,
  isInSubtree,
  isReachable,
  may,
  rightsOf,
} from "../../core/queries.ts";
import { requireDepthToCreate } from "../../namespace/heights.ts";
import { addEdge, requireValidName } from "../../namespace/links.ts";
import { isNewerThan, prefixOfKey, type RestoreProgress } from "../../tree-ops/restore-progress.ts";
import {
  inheritedGroupOf,
  isLimit,
  rightsOfExisting,
  withinLimits,
  withPermittedGroup,
} from "../../tree-ops/restored-rights.ts";
import { queueAttributes, queueCreate } from "../../writeback/queue.ts";
import { isReserved } from "../../writeback/reserved-entries.ts";
import { requireStorableName } from "../../writeback/ufs-limits.ts";
import { setAttributes } from "../namespace/attributes.ts";
import { requireRoomForWrite } from "../writeback/conditional-writes.ts";

export const needsAdmin = "an administrator can restore it";
export const hasHiddenEntries = `it had entries that you may not restore; ${needsAdmin}`;

/** Thrown to leave an entry, and all below it, as it is. */
export class Skip extends Error {}

/** A directory that is created once something is restored in it. */
interface MissingDirectory {
  readonly name: string;
  readonly source: string;
  readonly rights: Rights;
  readonly mtime: Timestamp | undefined;
  /** It does not get its old rights. */
  readonly isPrivate: boolean;
}

export class Place {
  /** Acts as the job's caller. */
  readonly context: Context;
  readonly progress: RestoreProgress;
  /** The level of the restored path. */
  readonly top: number;
  /** The deepest directory of the target that exists. The `#missing` ones follow it. */
  directory: Inode;
  /** Whether the caller may know all names in the current directory. */
  isListable = true;
  readonly #missing: MissingDirectory[] = [];
  /** The old path of the current directory, and how much of it the caller may know. */
  readonly #names: string[] = [];
  #shownCount = 0;
  /** The old directories above the restored path. */
  #ancestors: readonly PastDirectory[] = [];
  /** See restored-rights.ts. */
  readonly #limits: Rights[] = [];
  readonly #above: Rights[];
  /** In a restore to another path: the directory that has the old path now, if any. */
  #successor: Inode | undefined;

  constructor(context: Context, progress: RestoreProgress, root: InodeId) {
    this.context = context;
    this.progress = progress;
    this.top = levelOf(progress.job.source);
    this.directory = inodeOf(context.state, root)!;
    this.#above = Array.from(ancestorsOf(context.state, root), (id) => this.#storedRightsOf(id));
  }

  /** The level of the files in the current directory. */
  get level(): number {
    return this.#names.length + 1;
  }

  get exists(): boolean {
    return this.#missing.length === 0;
  }

  /** Goes down to the directory of a run. Returns false if that is skipped. */
  enter({ directories, upTo }: PastRun): boolean {
    const { to, below } = this.progress.job;
    this.#ancestors = directories.slice(0, this.top);
    const baseLevel = this.top - levelOf(below);
    return this.attempt({ key: upTo }, () => {
      this.#enterBase();
      for (const [level, past] of directories.entries()) {
        if (level > 0) this.#names.push(past.name);
        this.isListable ||= past.rights !== undefined && isOwner(this.context.caller, past.rights);
        if (this.isListable) this.#shownCount = level;
        const isTarget = to === undefined ? level > baseLevel : level >= this.top;
        if (to !== undefined && level > baseLevel) this.#enterSuccessor(level, past.name);
        this.#enterPast(level, past);
        if (isTarget) this.#enterTarget(level, past);
        if (past.rights !== undefined && isLimit(past.rights)) this.#limits.push(past.rights);
      }
    });
  }

  /** Restores the current directory for its own sake, even if it stays empty. */
  restoreDirectory(key: string): void {
    const isShown = this.#shownCount === this.#names.length;
    const isWanted = this.context.caller === "superuser" || !this.#missing.at(-1)?.isPrivate;
    if (isShown || (isWanted && !this.exists)) this.progress.tree.scanned++;
    if (isWanted) this.attempt({ key }, () => this.create());
  }

  /**
   * Runs `act`, and returns false if it skips or refuses. That is reported for the current directory,
   * or for its `file`. Nothing is rolled back, so each change must follow its checks.
   */
  attempt(
    at: { key: string; file?: { name: string; isShown: boolean } },
    act: () => void,
  ): boolean {
    try {
      act();
      return true;
    } catch (thrown) {
      if (!(thrown instanceof Skip || thrown instanceof Refusal)) throw thrown;
      const { progress } = this;
      progress.addGap(prefixOfKey(at.key, this.#names.length));
      // The first pass has reported the directory.
      if (at.file === undefined && progress.cursor.level !== undefined) return false;
      const isShown = at.file?.isShown ?? this.#shownCount === this.#names.length;
      if (isShown && at.file === undefined && this.#names.length < this.top)
        this.#reportAbove(thrown);
      else if (isShown) this.#report(this.sourceOf(at.file?.name), thrown);
      else if (this.#shownCount >= this.top) {
        const shown = this.#names.slice(0, this.#shownCount).join("/");
        progress.skip(shown, hasHiddenEntries);
      }
      return false;
    }
  }

  #report(path: string, thrown: Skip | Refusal): void {
    if (thrown instanceof Skip) this.progress.skip(path, thrown.message);
    else if (thrown.code === "PermissionDenied")
      this.progress.skip(path, `you may not write there now; ${needsAdmin}`);
    else if (thrown.code === "NotPermitted") this.progress.skip(path, thrown.detail);
    else this.progress.fail(path, thrown.code, thrown.detail);
  }

  /** Any report would prove that the restored path existed, so it takes the right to know that. */
  #reportAbove(thrown: Skip | Refusal): void {
    const wasOpen = ({ rights }: PastDirectory) =>
      rights !== undefined && this.#admitted(rights, 0);
    const mayKnow = this.isListable && this.#ancestors.slice(this.level).every(wasOpen);
    if (mayKnow || this.context.caller === "superuser") this.#report(this.sourceOf(), thrown);
  }

  /** Returns the old path of the current directory, or of its entry `name`. */
  sourceOf(name?: string): string {
    return [...this.#names, ...(name === undefined ? [] : [name])].join("/");
  }

  /** Returns the name under which an old entry at `level` is restored. */
  targetNameOf(level: number, name: string): string {
    const { to, source } = this.progress.job;
    return level === this.top ? (to ?? source.slice(source.lastIndexOf("/") + 1)) : name;
  }

  /**
   * Returns the name under which an old file is restored. If the file is the restored path and the target
   * is a directory, it enters that, as `cp` does. A tree does not, so that its restore can be repeated.
   */
  enterTargetOfFile(name: string): string {
    const { state, caller } = this.context;
    const { to, source } = this.progress.job;
    const edge = this.level === this.top && to && edgeOf(state, this.directory.id, to);
    if (!edge || edge.kind !== "directory") return this.targetNameOf(this.level, name);
    const found = inodeOf(state, edge.child)!;
    if (found.mountPoint) throw new Skip("other storage is mounted there now");
    if (found.attributesPending === true) throw new Skip("its target's rights cannot be read");
    if (!may(state, caller, found, permission.execute))
      throw new Skip(`its target is closed to you; ${needsAdmin}`);
    this.#above.push(this.#storedRightsOf(found.id));
    this.directory = found;
    return source.slice(source.lastIndexOf("/") + 1);
  }

  /** Returns the reason to skip an entry whose name has another kind now. */
  otherKind({ old, now }: { readonly old: string; readonly now: string }): Skip {
    return new Skip(
      this.progress.job.to === undefined
        ? `it was a ${old}, and is a ${now} now; move that away, or use --to`
        : `it was a ${old}, and its target is a ${now}; move that away, or choose another target`,
    );
  }

  /** Returns the rights for a new entry of the current directory. `gid` is that of the one it replaces. */
  rightsFor(old: Rights, gid?: number): Rights {
    const inherited = inheritedGroupOf(this.#missing.at(-1)?.rights ?? this.directory);
    const rights = withPermittedGroup(this.context.caller, old, [inherited, gid]);
    return withinLimits(rights, { limits: this.#limits, above: this.#above });
  }

  /** Refuses unless the caller may add entries to the deepest existing directory. */
  requireWritable(): void {
    const { context, directory } = this;
    requireWritable(context, directory);
    // The job itself may have given the directory its old mode 0555.
    const isOwn = isNewerThan(this.progress.job, directory) && isOwner(context.caller, directory);
    if (!isOwn) requireWriteIn(context, directory);
  }

  /** Creates the missing directories. A dry run only counts them. */
  create(): void {
    const { context, progress } = this;
    for (const each of [...this.#missing]) {
      if (!progress.job.isDryRun) {
        this.directory = createDirectory(context, this.directory, each, progress);
        this.#missing.shift();
      }
      progress.countDirectory(each.source, each);
    }
  }

  /** Checks the present directories above the restored path and above the target. */
  #enterBase(): void {
    const { state, caller } = this.context;
    const { from, to } = this.progress.job;
    const hasSuccessor = to !== undefined && isReachable(state, from);
    const entered = hasSuccessor ? [this.directory.id, from] : [this.directory.id];
    if (caller !== "superuser" && !entered.every((id) => mayTraverse(state, caller, id))) {
      this.progress.skip(this.progress.job.source, `it has been closed to you; ${needsAdmin}`);
      this.isListable = false;
      throw new Skip();
    }
    if (!hasSuccessor) return;
    this.#successor = inodeOf(state, from);
    for (const id of ancestorsOf(state, from))
      if (!isInSubtree(state, this.directory.id, id)) this.#limitBy(id);
  }

  #enterPast(level: number, { rights }: PastDirectory): void {
    if (this.context.caller === "superuser") return;
    // A mount's root needs no marker. Its rights then are those that it has now.
    if (rights === undefined) this.isListable &&= level === 0;
    else if (!this.#admitted(rights, level)) {
      this.isListable = false;
      throw new Skip(`it was closed to you at that time; ${needsAdmin}`);
    }
  }

  #admitted(rights: Rights, level: number): boolean {
    const { caller } = this.context;
    const directory = { ...rights, kind: "directory" } as const;
    return isOwner(caller, rights) || mayAccess(caller, directory, this.#accessAt(level));
  }

  #enterSuccessor(level: number, name: string): void {
    const { state } = this.context;
    const edge = this.#successor && edgeOf(state, this.#successor.id, name);
    this.#successor = edge?.kind === "directory" ? inodeOf(state, edge.child) : undefined;
    if (this.#successor === undefined) return;
    this.#requireOpen(level, this.#successor);
    if (!isInSubtree(state, this.directory.id, this.#successor.id))
      this.#limitBy(this.#successor.id);
  }

  #enterTarget(level: number, past: PastDirectory): void {
    const { state } = this.context;
    const name = this.targetNameOf(level, past.name);
    const edge = this.exists ? edgeOf(state, this.directory.id, name) : undefined;
    if (edge === undefined) {
      this.#plan(name, past);
      return;
    }
    if (edge.kind !== "directory") throw this.otherKind({ old: "directory", now: edge.kind });
    const found = inodeOf(state, edge.child)!;
    if (found.mountPoint) throw new Skip("other storage is mounted there now");
    this.#requireOpen(level, found);
    const adjusts = level >= this.top && past.rights !== undefined;
    this.#above.push(adjusts ? this.#adjust(found, past.rights) : this.#storedRightsOf(found.id));
    this.directory = inodeOf(state, found.id)!;
  }

  #requireOpen(level: number, directory: Inode): void {
    const { state, caller } = this.context;
    const isOpen =
      isOwner(caller, directory) || may(state, caller, directory, this.#accessAt(level));
    if (isOpen && directory.attributesPending !== true) return;
    this.isListable = false;
    if (directory.attributesPending === true) throw new Skip("its present rights cannot be read");
    throw new Skip(`it is closed to you now; ${needsAdmin}`);
  }

  /** The caller has named the entries down to the top, and asks for all below it. */
  #accessAt(level: number): number {
    return level < this.top ? permission.execute : permission.read | permission.execute;
  }

  /** Gives an existing directory its old rights as far as that is safe, and returns its rights. */
  #adjust(directory: Inode, old: Rights): Rights {
    const { context, progress } = this;
    const { caller, state } = context;
    const now = this.#storedRightsOf(directory.id);
    if (areSameRights(now, old) || !isOwner(caller, directory)) return now;
    // Its old owner would get the newer names of a private directory, or its new owner the old ones.
    if (old.uid !== now.uid && (caller !== "superuser" || isLimit(now))) {
      if (caller !== "superuser" || !isLimit(old)) return now;
      const hint = this.progress.job.to === undefined ? "use --to" : "choose another target";
      throw new Skip(`another user's private directory is in its place; ${hint}`);
    }
    const wanted = rightsOfExisting(this.rightsFor(old, now.gid), rightsOf(state, directory));
    if (areSameRights(now, wanted)) return now;
    requireWritable(context, directory);
    if (!progress.job.isDryRun) {
      const { mode, uid, gid } = wanted;
      const times = { atime: undefined, mtime: undefined };
      setAttributes(context, {
        kind: "setAttributes",
        inode: directory.id,
        mode,
        uid,
        gid,
        ...times,
      });
      // A setgid bit that the caller may not set is dropped, and the next step then comes here again.
      if (areSameRights(now, this.#storedRightsOf(directory.id))) return now;
    }
    progress.countDirectory(this.sourceOf(), { isPrivate: false });
    return wanted;
  }

  #plan(name: string, { rights: old, mtime }: PastDirectory): void {
    const { caller, state } = this.context;
    const isOwn = old !== undefined && isOwner(caller, old);
    if (old !== undefined && !isOwn && this.progress.job.to === undefined)
      throw new Skip(`it belonged to another user; ${needsAdmin}, or use --to for your own files`);
    requireValidName(name);
    if (isEscaped(name) && name.includes("%#"))
      throw new Skip("its key has a part of more than 255 bytes, which Weir cannot create");
    if (this.exists) this.requireWritable();
    if (this.exists && isReserved(state, { parent: this.directory.id, name }))
      throw new Skip("a file is being written in its place");
    const { uid, gid } = caller === "superuser" ? { uid: 0, gid: 0 } : caller;
    const rights = isOwn ? this.rightsFor(old) : { mode: 0o700, uid, gid };
    this.#missing.push({ name, source: this.sourceOf(), rights, mtime, isPrivate: !isOwn });
    this.#above.push(rights);
  }

  #limitBy(directory: InodeId): void {
    const rights = this.#storedRightsOf(directory);
    if (isLimit(rights)) this.#limits.push(rights);
  }

  /** Returns rights in the form that a bucket stores, so that an ACL is no difference from the past. */
  #storedRightsOf(id: InodeId): Rights {
    const { state } = this.context;
    return withoutAcls(rightsOf(state, inodeOf(state, id)!));
  }
}

/** Unlike mkdir, applies neither a default ACL nor an owner policy: the directory had its own rights. */
function createDirectory(
  context: Context,
  parent: Inode,
  { name, rights: { mode, uid, gid }, mtime }: MissingDirectory,
  { job }: RestoreProgress,
): Inode {
  const link = { parent: parent.id, name };
  const attributes = { kind: "directory", mode, uid, gid, mountId: parent.mountId } as const;
  requireDepthToCreate(context, link);
  if (!isEscaped(name))
    requireStorableName(context.state, { ...attributes, target: undefined }, link);
  requireRoomForWrite(context, parent.id, { bytes: 0, files: 1 });
  const created = createInode(context, attributes, {
    link,
    writeType: "ASYNC_THROUGH",
    createdAtMs: context.clusterTimeMs,
    ...(mtime && { mtime }),
  });
  addEdge(context, created, link);
  if (isNewerThan(job, parent)) patchInode(context, parent.id, { mtime: parent.mtime });
  queueCreate(context, created);
  if (mtime !== undefined) queueAttributes(context, inodeOf(context.state, created.id)!, { mtime });
  return inodeOf(context.state, created.id)!;
}
