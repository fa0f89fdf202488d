/**
 * A file system layer that saves round trips by delaying changes to directories on which this
 * client has an exclusive lease. A new small file is buffered in memory and sent to the masters in
 * one command when it is closed. With the `fuse.deferCommits` setting, close, mkdir, link, unlink
 * and rename return at once and are committed from a queue. No other client can read or change such
 * a directory without a recall.
 *
 * Invariant: a change that cannot be deferred first commits the deferred changes that it depends on
 * (with `fuse.deferCommits`, the whole queue), and then runs as it would without this layer.
 */
import { isDeepStrictEqual } from "node:util";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { RequestedLock } from "../../rpc/inode-rules/locks.ts";
import { laterOf } from "../../rpc/inode-rules/relatime.ts";
import type { Actor, FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ReservedInode } from "../commit/operations.ts";
import type {
  AttributeChanges,
  CreateOptions,
  FileHandle,
  LockOptions,
  NodeOptions,
  OpenOptions,
  Ownership,
  RenameOptions,
} from "../file-system.ts";
import type { InodeClient } from "../inode-client.ts";
import type { InodeUpdate } from "../inode-updates.ts";
import type { ParentAndName } from "../path-names.ts";
import { BufferedFile } from "./buffered-file.ts";
import { DeferredHandle } from "./handle.ts";
import { OverlaidFiles } from "./overlaid-files.ts";
import type { Effects } from "./overlay.ts";
import { type DeferralOptions, PendingChanges, type Scope } from "./pending-changes.ts";
import { type Plan, Planner } from "./planner.ts";
import type { NewAttributes } from "./predictions.ts";

const maxBufferingFiles = 128;

export class DeferredFiles extends OverlaidFiles {
  #lastPlanner: Planner | undefined;

  /** Wraps `client`. From then on, all changes must go through the returned wrapper. */
  static over(client: InodeClient, options: DeferralOptions): DeferredFiles {
    const pending = new PendingChanges(options);
    client.leases?.table.beforeRelease((directory) => pending.beforeRelease(directory));
    options.outages?.lapse?.writers.push(
      () => pending.buffering.size > 0 || !pending.queue.isEmpty,
    );
    return new DeferredFiles(client, pending);
  }

  /** The planner for the caller's current identity, or undefined if nothing can be deferred. */
  get #planner(): Planner | undefined {
    const { identity, leases, isWriteThrough } = this.client;
    if (identity === "unknown" || leases === undefined || isWriteThrough) return undefined;
    if (this.pending.isSynchronous) return undefined;
    if (this.#lastPlanner?.caller !== identity)
      this.#lastPlanner = new Planner(this.client, this.pending, identity);
    return this.#lastPlanner;
  }

  /** Like `#planner`, for the operations that are deferred only with `fuse.deferCommits`. */
  get #queuePlanner(): Planner | undefined {
    return this.pending.queue.isOrdered ? this.#planner : undefined;
  }

  as(caller: Actor): DeferredFiles {
    return new DeferredFiles(this.client.as(caller), this.pending);
  }

  /**
   * Records which directory is at the mount point. An fsync of that directory reports a failed
   * deferred change anywhere on the mount, which allows removals again (see `guardRemoval`).
   */
  setTop(directory: InodeId): void {
    this.pending.top = directory;
  }

  /** Commits all deferred changes. @throws WeirError `DeadlineExceeded` */
  commitAll(): Promise<void> {
    return this.pending.barrier("all");
  }

  /**
   * Commits all deferred changes.
   * @throws WeirError on a timeout, or if a deferred change failed and no fsync has reported that
   *   yet
   */
  async close(): Promise<void> {
    await this.commitAll();
    this.pending.report();
  }

  override async syncDirectory(directory: InodeId): Promise<void> {
    await this.pending.barrier([directory]);
    this.pending.report(directory);
  }

  override async create(
    parent: InodeId,
    name: string,
    options: CreateOptions,
  ): Promise<FileHandle> {
    const { client, pending } = this;
    const isPlain = (options.unnamed ?? options.writeType ?? options.writeReplicas) === undefined;
    if (isPlain && pending.buffering.size < maxBufferingFiles) {
      const file = await this.#createDeferred(
        { parent, name },
        { kind: "file", ...options },
        (reserved, effects) =>
          new BufferedFile(pending, {
            client,
            caller: this.#planner!.caller,
            reserved,
            options,
            effects,
          }),
      );
      if (file !== undefined) return new DeferredHandle(pending, file.status.inode, file);
    }
    const handle = await this.#directAt([{ parent, name }], () =>
      client.create(parent, name, options),
    );
    return pending.queue.isOrdered
      ? new DeferredHandle(pending, handle.status.inode, handle)
      : handle;
  }

  override async open(inode: InodeId, options: OpenOptions): Promise<FileHandle> {
    const { client, pending } = this;
    const handle = await pending.excluding([inode], async () => {
      if (options.truncate === true)
        await pending.barrier([inode]).then(pending.guardRemoval(inode));
      else await pending.settle(inode);
      return client.open(inode, options);
    });
    return pending.queue.isOrdered ? new DeferredHandle(pending, inode, handle) : handle;
  }

  override async mkdir(parent: InodeId, name: string, options: Ownership): Promise<FileStatus> {
    const { mode, uid, gid, umask } = options;
    const enqueue = (reserved: ReservedInode, effects: Effects) => {
      const seenAt = effects.statuses[0]!.ctime;
      const entry = { parent, name, reserved, mode, uid, gid, umask, seenAt, leaseDirectory: true };
      return this.#enqueue({
        ...effects,
        operation: { kind: "createNode", fileKind: "directory", ...entry },
      });
    };
    const mayQueue = this.#queuePlanner !== undefined && this.client.leases!.wantsNewDirectories;
    const queued = mayQueue
      ? await this.#createDeferred({ parent, name }, { kind: "directory", ...options }, enqueue)
      : undefined;
    return (
      queued ?? this.#directAt([{ parent, name }], () => this.client.mkdir(parent, name, options))
    );
  }

  override async unlink(parent: InodeId, name: string): Promise<void> {
    const target = this.pending.incomplete.size > 0 ? await this.lookup(parent, name) : undefined;
    const guard = this.pending.guardRemoval(target?.inode);
    await this.#queuePlanner?.prepareRemoval(parent);
    guard();
    if (this.#enqueue(this.#queuePlanner?.remove("unlink", { parent, name }))) return;
    await this.#directAt([{ parent, name }], () => this.client.unlink(parent, name), guard);
  }

  override async rmdir(parent: InodeId, name: string): Promise<void> {
    await this.#queuePlanner?.prepareRemoval(parent);
    const child = this.#queuePlanner?.child({ parent, name });
    if (typeof child === "number" && this.client.leases!.holds(child, "shared"))
      await this.#queuePlanner?.prepareRemoval(child);
    if (this.#enqueue(this.#queuePlanner?.remove("rmdir", { parent, name }))) return;
    await this.#direct("all", () => this.client.rmdir(parent, name));
  }

  override async rename(
    source: ParentAndName,
    target: ParentAndName,
    options: RenameOptions = {},
  ): Promise<void> {
    const planner = options.inherits === undefined ? this.#queuePlanner : undefined;
    const guard = this.pending.guardRemoval();
    if (this.pending.incomplete.size > 0)
      this.#requireComplete(
        await this.lookup(source.parent, source.name),
        `rename "${source.name}"`,
      );
    await planner?.prepare(source.parent);
    const isPrepared = (await planner?.prepareName(target)) === true;
    guard();
    if (isPrepared && this.#enqueue(planner?.rename(source, target, options))) return;
    // This lookup only finds out whether a directory moves. If the source is missing and the
    // target's directory is wrong too, reporting the lookup's error would give another errno than a
    // mount without this layer. So the masters get the rename anyway, and choose the error.
    const moved = await this.lookup(source.parent, source.name).catch(
      undefinedOn("NotFound", "NameTooLong"),
    );
    const movesTree = moved?.kind === "directory" || options.exchange === true;
    const rename = () => this.client.rename(source, target, options);
    if (!movesTree) return this.#directAt([source, target], rename, guard);
    // After moving a directory, release the exclusive leases. They were granted for the old paths,
    // and the moved subdirectories may now inherit different policies.
    const release = () => this.client.leases?.table.releaseIdle(0, "exclusive");
    await this.#direct("all", () => rename().finally(release), guard);
  }

  override async setAttributes(inode: InodeId, changes: AttributeChanges): Promise<FileStatus> {
    const file = this.#ownFile(inode);
    if (file?.setAttributes(changes) === true) return file.status;
    const local =
      this.#planner?.unchangedByChown(inode, changes) ??
      (await this.#enqueueChange(inode, (planner) => planner.setAttributes(inode, changes)));
    return local ?? this.#direct([inode], () => this.client.setAttributes(inode, changes));
  }

  override async update(inode: InodeId, change: InodeUpdate): Promise<FileStatus> {
    const file = this.#ownFile(inode);
    if (change.kind === "setXattr" && file?.setXattr(change) === true) return file.status;
    const local =
      this.#planner?.unchangedBy(inode, change) ??
      (await this.#enqueueChange(inode, (planner) => planner.update(inode, change)));
    return local ?? this.#direct([inode], () => this.client.update(inode, change));
  }

  override makeNode(parent: InodeId, name: string, options: NodeOptions): Promise<FileStatus> {
    return this.#directAt([{ parent, name }], () => this.client.makeNode(parent, name, options));
  }

  override async link(inode: InodeId, parent: InodeId, name: string): Promise<FileStatus> {
    await this.#queuePlanner?.prepare(parent);
    const queued = this.#enqueue(this.#queuePlanner?.link(inode, { parent, name }));
    if (queued !== undefined) return queued;
    return this.#direct([inode, parent], async () => {
      if (this.pending.incomplete.has(inode))
        this.#requireComplete(await this.getStatus(inode), `link "${name}"`);
      return this.client.link(inode, parent, name);
    });
  }

  override truncate(
    inode: InodeId,
    size: number,
    missedMove?: OpenOptions["missedMove"],
  ): Promise<FileStatus> {
    const guard = this.pending.guardRemoval(inode);
    return this.#direct([inode], () => this.client.truncate(inode, size, missedMove), guard);
  }

  override async lock(
    inode: InodeId,
    lock: RequestedLock,
    options?: LockOptions,
  ): Promise<FileStatus> {
    await this.pending.settle(inode);
    return this.client.lock(inode, lock, options);
  }

  /**
   * Tries to defer the creation of a file or directory, and returns undefined if it cannot.
   * `accept` records the creation. It runs synchronously after the final check, so the directory's
   * lease cannot be released in between.
   */
  async #createDeferred<T>(
    location: ParentAndName,
    attributes: NewAttributes & Pick<CreateOptions, "keepsContent">,
    accept: (reserved: ReservedInode, effects: Effects) => T,
  ): Promise<T | undefined> {
    const { commits } = this.client;
    if (this.#planner === undefined || !(await this.#planner.prepareName(location, attributes)))
      return undefined;
    const reserved = await commits.reserve().catch(undefinedOn("QuotaExceeded", "SessionExpired"));
    if (reserved === undefined) return undefined;
    const effects = this.#planner?.create(location, reserved.inode, attributes);
    if (effects !== undefined) return accept(reserved, effects);
    commits.discard(reserved);
    return undefined;
  }

  /**
   * Queues a planned change and returns the predicted status of its inode. Does nothing if `plan`
   * is undefined.
   */
  #enqueue(plan: Plan | undefined): FileStatus | undefined {
    if (plan === undefined) return undefined;
    this.pending.overlay.add(plan);
    this.pending.queue.push({ client: this.client, operation: plan.operation, effects: plan });
    return plan.statuses[0];
  }

  /** Queues a change of an inode's attributes, if it can be deferred. */
  async #enqueueChange(
    inode: InodeId,
    plan: (planner: Planner) => Plan | undefined,
  ): Promise<FileStatus | undefined> {
    if (this.pending.queue.isFull) await this.pending.queue.waitForRoom();
    // If the inode is a directory, queue the creation of its buffered files first. Creating them
    // later could be denied by the new mode, or would overwrite the new mtime.
    this.pending.queueOpenFiles([inode]);
    return this.#enqueue(this.#queuePlanner && plan(this.#queuePlanner));
  }

  /**
   * Throws `Lost` if the file is empty because its deferred commit failed. Otherwise a program that
   * saves by writing a temporary file and renaming or linking it would publish an empty file.
   */
  #requireComplete({ inode, kind, size }: FileStatus, action: string): void {
    const cause = this.pending.incomplete.get(inode);
    if (cause === undefined || kind !== "file" || size > 0) return;
    const text = `Cannot ${action}: its data could not be stored; write it again`;
    throw new WeirError("Lost", text, { cause });
  }

  #direct<T>(scope: Scope, change: () => Promise<T>, guard?: () => void): Promise<T> {
    return this.pending.excluding(scope, async () => {
      await this.pending.barrier(scope);
      guard?.();
      return change();
    });
  }

  /**
   * Like `#direct`, for a change of directory entries. Without `fuse.deferCommits`, the other new
   * files of those directories stay buffered. Several threads each write a temporary file and rename
   * it, as zarr does. If each rename committed the other threads' open files, most files would be
   * written twice as slowly, as drafts.
   */
  #directAt<T>(locations: readonly ParentAndName[], change: () => Promise<T>, guard?: () => void) {
    const { pending } = this;
    const parents = locations.map(({ parent }) => parent);
    if (pending.queue.isOrdered) return this.#direct(parents, change, guard);
    return pending.excluding(parents, async () => {
      // A parent can be a new file too. The masters must know it to answer `NotDirectory`.
      const named = locations.flatMap((location) => [
        location.parent,
        pending.overlay.child(location),
      ]);
      await pending.barrier([...pending.files.keys()].filter((file) => named.includes(file)));
      guard?.();
      const result = await change();
      await Promise.all([...new Set(parents)].map((parent) => this.#rebase(parent)));
      return result;
    });
  }

  /** Predicts a directory's status again, after a change that bypassed the overlay. */
  async #rebase(directory: InodeId): Promise<void> {
    const { overlay } = this.pending;
    if (!overlay.has(directory)) return;
    const leases = this.client.leases!;
    const [committed, predicted] = [leases.status(directory), overlay.status(directory)!];
    // A file stays in the overlay for a moment after its creation, which `committed` then includes.
    const children = overlay.createdIn(directory).map(({ name }) => leases.child(directory, name));
    if (committed === undefined || children.includes(undefined))
      return this.pending.settle(directory);
    overlay.update({
      ...committed,
      size: committed.size + children.filter((child) => child === "absent").length,
      mtime: laterOf(committed.mtime, predicted.mtime),
      ctime: laterOf(committed.ctime, predicted.ctime),
    });
  }

  #ownFile(inode: InodeId): BufferedFile | undefined {
    const file = this.pending.files.get(inode);
    return isDeepStrictEqual(file?.creation.caller, this.client.identity) ? file : undefined;
  }
}
