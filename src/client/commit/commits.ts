/**
 * Commits new files and other namespace changes to the masters, singly or in ordered batches. New
 * inodes use ids that the client has reserved in advance. Each instance acts as one user.
 *
 * Invariants
 * 1. A file's data is stored on workers before the command that refers to it is sent.
 * 2. A batch is one atomic request, so nothing that follows a failed operation takes effect.
 * 3. An operation that is rejected in the middle of a batch is retried at the start of the next,
 *    and fails only if it is rejected there too. The leader checks a batch against the state before
 *    it, so it may reject a command merely for depending on an earlier one in the batch.
 * 4. A file that cannot be committed in one step falls back to a normal create, write and close.
 */
import { hasCode, toWeirError, type WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { CreateOptions, FileHandle } from "../file-system.ts";
import type { OpenFiles } from "../inodes/open-files.ts";
import type { InodeCommands } from "../inodes/inode-commands.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import type { SharedFiles } from "../files/shared-files.ts";
import type { OwnVersions } from "../files/own-versions.ts";
import type { ClientTraffic } from "../traffic.ts";
import type { WriteBudget } from "../write/budget.ts";
import type { Reservations } from "./reservations.ts";
import type { NewFile, NewNode, Operation, ReservedInode } from "./operations.ts";
import type { Content, SmallWrites } from "./small-writes.ts";
import type { Candidate } from "../write/placement.ts";

const maxBatchCommands = 256;
/** Limit on the extended attribute bytes in a batch. All other parts of a command are small. */
const maxBatchXattrBytes = 256 * 1024;

type HandleOptions = Pick<CreateOptions, "append" | "followsEdits" | "writeReplicas"> & {
  readonly withoutLease?: boolean;
};

export interface OrderedOutcome {
  /** The resulting file status of each committed operation, in order; undefined for `rmdir`. */
  readonly statuses: readonly (FileStatus | undefined)[];
  /**
   * The error of the first operation that failed, if any. Later operations were not executed,
   * unless the error's `outcome` is unknown.
   */
  readonly error: WeirError | undefined;
}

interface CommitParts {
  readonly reservations: Reservations;
  readonly smallWrites: SmallWrites;
  /** Returns the workers that accept new data. */
  readonly candidates: () => Promise<Candidate[]>;
  readonly budget: Pick<WriteBudget, "refresh" | "commitBytes">;
  readonly inodes: Pick<InodeCommands, "read" | "cacheResult">;
  readonly opens: Pick<OpenFiles, "openCreated" | "createFailed">;
  readonly files: Pick<SharedFiles, "get">;
  readonly versions: Pick<OwnVersions, "record" | "synced">;
  readonly traffic: ClientTraffic;
}

export class Commits {
  readonly #options: InodeClientOptions;
  readonly #parts: CommitParts;

  constructor(options: InodeClientOptions, parts: CommitParts) {
    this.#options = options;
    this.#parts = parts;
  }

  /**
   * Reserves an inode id, usually without contacting the masters. It may be used on behalf of any
   * user of this client. If it ends up unused, pass it to `discard`.
   */
  reserve(): Promise<ReservedInode> {
    return this.#parts.reservations.take();
  }

  /** Releases a reserved inode id whose file was not created and never will be. Idempotent. */
  discard(reserved: ReservedInode): void {
    this.#parts.reservations.settle(reserved);
  }

  /**
   * Returns whether a name is unused, checking the UFS too. The masters skip the UFS check when a
   * file is created with a reserved inode id. If the UFS has the name, the masters load that entry
   * and recall all leases on the directory.
   */
  async isNameFree(parent: InodeId, name: string): Promise<boolean> {
    return (await this.#parts.inodes.read(masterApi.checkName, { parent, name })).isFree;
  }

  /**
   * Creates one inode on the masters, with the same durability as closing a written file.
   * Concurrent calls are batched into shared log entries.
   */
  async commit(operation: NewFile | NewNode): Promise<FileStatus> {
    const { statuses, error } = await this.commitInOrder([operation]);
    this.discard(operation.reserved);
    if (error !== undefined) throw error;
    return statuses[0]!;
  }

  /**
   * Commits operations in order and stops at the first failure, which is returned rather than
   * thrown. An operation may refer to an inode that an earlier one creates. Operations that were
   * not executed may be submitted again.
   */
  async commitInOrder(operations: readonly Operation[]): Promise<OrderedOutcome> {
    const statuses: (FileStatus | undefined)[] = [];
    try {
      let commands: (ClientCommand | undefined)[] = [];
      while (statuses.length < operations.length) {
        const next = operations.slice(statuses.length, statuses.length + maxBatchCommands);
        if (commands.length === 0) commands = await this.#prepareLeading(next);
        const batch = leadingBatch(commands);
        const done = await this.#send(next.slice(0, batch.length), batch);
        if (done.length === 0) done.push(await this.#writeThroughHandle(next[0] as NewFile));
        statuses.push(...done);
        commands = commands.slice(done.length);
      }
      return { statuses, error: undefined };
    } catch (error) {
      for (const each of operations.slice(statuses.length)) {
        if (each.kind === "createFile") this.#parts.reservations.retire(each.reserved);
      }
      return { statuses, error: toWeirError(error, "Cannot commit") };
    }
  }

  /**
   * Creates the file on the masters, marked as still being written, and returns an open handle.
   * `file.data` has been written to that handle, but not yet flushed.
   */
  async commitOpen(file: NewFile, options: HandleOptions = {}): Promise<FileHandle> {
    const { opens, files } = this.#parts;
    const { reserved, data, times } = file;
    const created = await this.#createOpen(file, undefined, options).finally(() =>
      this.discard(reserved),
    );
    const handle = opens.openCreated(created, options);
    if (data.length === 0) return handle;
    try {
      await handle.write(0, data);
    } catch (error) {
      await handle.abandon().catch(() => undefined);
      throw error;
    }
    files.get(reserved.inode)?.writer?.keepTimes(times);
    return handle;
  }

  /**
   * Like `commitOpen`, for a file that is about to be fsynced. One command creates it with its data, if
   * the workers take that in one message. The caller must still sync the handle.
   */
  async commitToSync(file: NewFile, options: HandleOptions): Promise<FileHandle> {
    const { opens, smallWrites, reservations, versions } = this.#parts;
    const candidates = await this.#parts.candidates().catch(() => []);
    const stored = await smallWrites.store(file, candidates);
    if (stored === undefined) return this.commitOpen(file, options);
    const created = await this.#createOpen(file, stored.content).catch((error: unknown) => {
      if (hasCode(error, "Stale")) return undefined;
      reservations.retire(file.reserved);
      throw error;
    });
    if (created === undefined) {
      smallWrites.pause(file.parent);
      return this.commitOpen(file, options);
    }
    this.discard(file.reserved);
    this.#noteWritten(file, created.status);
    if (stored.isOnDisk) versions.synced.set(created.status.inode, created.status.version);
    return opens.openCreated(created, options);
  }

  /** Creates the file, normally with its write lease. */
  async #createOpen(file: NewFile, content: Content, { withoutLease }: HandleOptions = {}) {
    const { inodes, opens } = this.#parts;
    const command = { ...this.#createFile(file, content), staysOpen: true, withoutLease };
    const { status, writeId, token, ...at } = await this.#options.session
      .execute(command, describe(file), { session: file.reserved.session })
      .catch((error: unknown) => {
        opens.createFailed(file.parent, file.name, error);
        throw error;
      });
    inodes.cacheResult(command, status, at);
    return { status, writeId, token };
  }

  #noteWritten({ data }: NewFile, status: FileStatus): void {
    const { inode, version, uid } = status;
    // One commit has the files of several users. A new file belongs to its writer.
    this.#parts.traffic.countWrite(uid, status, data.length);
    this.#parts.versions.record(inode, { from: version - 1, to: version });
  }

  /**
   * Commits an open file's pending writes, but leaves it marked as still being written. A failure
   * is reported later through the file's handles.
   */
  async commitWrites(inode: InodeId): Promise<void> {
    const writer = this.#parts.files.get(inode)?.writer;
    await writer?.flush({ release: false, sync: false }).catch(() => undefined);
  }

  /**
   * Opens a file that this client has just committed with its content, without asking the masters.
   */
  openCommitted(
    status: FileStatus,
    options: Pick<CreateOptions, "append" | "followsEdits">,
  ): FileHandle {
    return this.#parts.opens.openCreated({ status, writeId: undefined, token: undefined }, options);
  }

  /**
   * Prepares the next batch: stores the data of the leading operations on workers and returns their
   * commands. The batch has as many operations as fit in the workers' free space, and at least one.
   */
  async #prepareLeading(operations: readonly Operation[]): Promise<(ClientCommand | undefined)[]> {
    const { budget } = this.#parts;
    const hasData = operations.some((each) => each.kind === "createFile" && each.data.length > 0);
    // If the workers cannot be listed, carry on: files then fall back to the normal write path.
    const candidates = hasData ? await this.#parts.candidates().catch(() => []) : [];
    if (hasData && operations.length > 1) await budget.refresh();
    let leftBytes = budget.commitBytes;
    const leading = operations.filter((each, i) => {
      if (each.kind === "createFile") leftBytes -= each.data.length;
      return i === 0 || leftBytes >= 0;
    });
    return Promise.all(leading.map((each) => this.#prepare(each, candidates)));
  }

  /**
   * Returns the command for an operation, after storing its data, if any, on workers. Returns
   * undefined if the file must fall back to the normal write path.
   */
  async #prepare(
    operation: Operation,
    candidates: readonly Candidate[],
  ): Promise<ClientCommand | undefined> {
    if (operation.kind === "createNode") {
      return {
        ...operation,
        kind: "create",
        target: operation.target,
        lease: false,
        exclusive: true,
        writeType: undefined,
      };
    }
    if (operation.kind !== "createFile") return operation;
    if (operation.data.length === 0) return this.#createFile(operation, undefined);
    const stored = await this.#parts.smallWrites.store(operation, candidates);
    return stored && this.#createFile(operation, stored.content);
  }

  #createFile(file: NewFile, content: Content): CommandOf<"createFile"> {
    const { parent, name, reserved, mode, uid, gid, umask, changes, times } = file;
    return {
      kind: "createFile",
      parent,
      name,
      reserved,
      mode,
      uid,
      gid,
      umask,
      content,
      changes,
      times,
      writeType: file.writeType ?? this.#options.config.client.writeType,
      byDefault: file.writeType === undefined,
      staysOpen: false,
      seenAt: file.seenAt,
    };
  }

  /**
   * Commits commands up to the first one that the masters reject, and returns their statuses. An
   * empty result means that the first file must fall back to the normal write path.
   */
  async #send(
    operations: readonly Operation[],
    commands: readonly ClientCommand[],
  ): Promise<(FileStatus | undefined)[]> {
    if (commands.length === 0) return [];
    const session = operations.find((each) => "reserved" in each)?.reserved.session;
    const { results, ...at } = await this.#options.session.mutate(commands, {
      atomic: true,
      session,
    });
    const refused = results.findIndex((each) => !each.ok && each.code !== "Cancelled");
    // The batch is atomic, so nothing was applied. Send the commands before the refused one again.
    // The caller then starts the next batch with that one, where it gets the leader's full checks.
    if (refused > 0) return this.#send(operations.slice(0, refused), commands.slice(0, refused));
    const first = results[0]!;
    if (!first.ok && first.code === "Stale" && commands[0]?.kind === "createFile") {
      this.#parts.smallWrites.pause(commands[0].parent);
      return [];
    }
    return operations.map((operation, i) => {
      const { status } = unwrap(results[i]!, describe(operation));
      if ("reserved" in operation) this.discard(operation.reserved);
      if (operation.kind === "createFile" && operation.data.length > 0) {
        this.#noteWritten(operation, status!);
        if (operation.toDisk === "required")
          this.#parts.versions.synced.set(status!.inode, status!.version);
      }
      this.#parts.inodes.cacheResult(commands[i]!, status, at);
      return status;
    });
  }

  async #writeThroughHandle(file: NewFile): Promise<FileStatus> {
    const handle = await this.commitOpen(file);
    await handle.close();
    return handle.status;
  }
}

/** Returns the longest prefix of `commands` that fits in one request. */
function leadingBatch(commands: readonly (ClientCommand | undefined)[]): ClientCommand[] {
  const batch: ClientCommand[] = [];
  let xattrBytes = 0;
  for (const command of commands) {
    if (command === undefined || xattrBytes > maxBatchXattrBytes) break;
    batch.push(command);
    for (const change of command.kind === "createFile" ? command.changes : []) {
      if (change.kind === "setXattr") xattrBytes += change.value.length;
    }
  }
  return batch;
}

/** Returns the start of an operation's error messages. */
function describe(operation: Operation): string {
  switch (operation.kind) {
    case "createFile":
    case "createNode":
    case "link":
      return `Cannot create "${operation.name}" in directory ${operation.parent}`;
    case "unlink":
    case "rmdir":
      return `Cannot remove "${operation.name}" from directory ${operation.parent}`;
    case "rename":
      return `Cannot rename "${operation.sourceName}" to "${operation.targetName}"`;
    case "setAttributes":
      return `Cannot change the attributes of inode ${operation.inode}`;
  }
}
