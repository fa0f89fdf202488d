/**
 * Commits new inodes with reserved ids, alone or in ordered batches, for one caller.
 *
 * Invariants
 * 1. A file's data reaches its holders before the command that refers to it is sent.
 * 2. A batch is one atomic request, so nothing that follows a failed operation takes effect.
 * 3. An operation fails only as the first of its request. The leader prepares a request from the
 *    state before it, so a later command can be refused merely for depending on an earlier one.
 * 4. A file that cannot be stored or committed whole is written through an ordinary handle.
 */
import { toWeirError, type WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { CreateOptions, FileHandle } from "../file-system.ts";
import type { OpenFiles } from "../files/open-files.ts";
import type { InodeCommands } from "../metadata/inode-commands.ts";
import type { InodeMetadata } from "../metadata/inode-metadata.ts";
import type { InodeClientOptions, SharedParts } from "../shared-parts.ts";
import type { NewFile, NewNode, Operation, ReservedInode } from "./operations.ts";
import type { Content } from "./small-writes.ts";
import { candidatesOf } from "../files/file-host.ts";
import type { Candidate } from "../write/placement.ts";

const maxBatchCommands = 256;
/** Extended attributes are the only large part of a command. */
const maxBatchXattrBytes = 256 * 1024;

export interface OrderedOutcome {
  /** One element for each leading operation that was committed; undefined for `rmdir`. */
  readonly statuses: readonly (FileStatus | undefined)[];
  /**
   * Why the next operation failed. The operations after that one were not executed, unless the
   * error's `outcome` is unknown.
   */
  readonly error: WeirError | undefined;
}

interface CommitParts {
  readonly shared: SharedParts;
  readonly metadata: InodeMetadata;
  readonly commands: InodeCommands;
  readonly files: OpenFiles;
}

export class Commits {
  readonly #options: InodeClientOptions;
  readonly #parts: CommitParts;

  constructor(options: InodeClientOptions, parts: CommitParts) {
    this.#options = options;
    this.#parts = parts;
  }

  /** Returns an id, usually without a request. Commit it as any caller, or `discard` it. */
  reserve(): Promise<ReservedInode> {
    return this.#parts.shared.reservations.take();
  }

  /** Gives up an id whose operation failed or will not be executed. Idempotent. */
  discard(reserved: ReservedInode): void {
    this.#parts.shared.reservations.settle(reserved);
  }

  /**
   * Makes the UFS check that precedes an ordinary create; reserved ids are committed without it.
   * A name that is found is loaded, which recalls the directory's leases.
   */
  async isNameFree(parent: InodeId, name: string): Promise<boolean> {
    return (await this.#parts.metadata.read(masterApi.checkName, { parent, name })).isFree;
  }

  /** Commits one inode, as durably as `close` would. Concurrent calls share log entries. */
  async commit(operation: NewFile | NewNode): Promise<FileStatus> {
    const { statuses, error } = await this.commitInOrder([operation]);
    this.discard(operation.reserved);
    if (error !== undefined) throw error;
    return statuses[0]!;
  }

  /**
   * Commits any number of operations in order, up to the first that fails. They may refer to inodes
   * that earlier ones create. Those that were not executed may be passed again. Never rejects.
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
        if (each.kind === "createFile") this.#parts.shared.reservations.retire(each.reserved);
      }
      return { statuses, error: toWeirError(error, "Cannot commit") };
    }
  }

  /** Creates the file as a draft and returns an ordinary handle in which `data` is unflushed. */
  async commitOpen(
    file: NewFile,
    options: Pick<CreateOptions, "append" | "followsCuts" | "writeReplicas"> = {},
  ): Promise<FileHandle> {
    const { shared, commands, files } = this.#parts;
    const { reserved, data, times } = file;
    const command = { ...this.#createFile(file, undefined), staysOpen: true };
    const { status, writeId, token, ...at } = await this.#options.session
      .execute(command, describe(file), { session: reserved.session })
      .finally(() => this.discard(reserved));
    commands.cacheResult(command, status, at);
    const handle = files.openCreated({ status: status!, writeId, token }, options);
    if (data.length === 0) return handle;
    try {
      await handle.write(0, data);
    } catch (error) {
      await handle.abandon().catch(() => undefined);
      throw error;
    }
    shared.files.get(reserved.inode)?.writer?.keepTimes(times);
    return handle;
  }

  /** Commits an open file's writes without ending its draft. Its handles report any failure. */
  async commitWrites(inode: InodeId): Promise<void> {
    const writer = this.#parts.shared.files.get(inode)?.writer;
    await writer?.flush({ release: false, sync: false }).catch(() => undefined);
  }

  /** Returns a handle, without a request, for a file that this client has just committed whole. */
  openCommitted(
    status: FileStatus,
    options: Pick<CreateOptions, "append" | "followsCuts">,
  ): FileHandle {
    return this.#parts.files.openCreated({ status, writeId: undefined, token: undefined }, options);
  }

  /** Prepares as many leading operations as the workers have room for: at least one. */
  async #prepareLeading(operations: readonly Operation[]): Promise<(ClientCommand | undefined)[]> {
    const { shared } = this.#parts;
    // Without the list of workers, files go through handles, and other operations are unaffected.
    const candidates = await candidatesOf(shared).catch(() => []);
    if (operations.length > 1) await shared.writeBudget.refresh();
    let leftBytes = shared.writeBudget.commitBytes;
    const leading = operations.filter((each, i) => {
      if (each.kind === "createFile") leftBytes -= each.data.length;
      return i === 0 || leftBytes >= 0;
    });
    return Promise.all(leading.map((each) => this.#prepare(each, candidates)));
  }

  /** Stores an operation's data. Returns its command, or undefined if it needs a handle. */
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
    const content = await this.#parts.shared.smallWrites.store(operation, candidates);
    return content && this.#createFile(operation, content);
  }

  #createFile(file: NewFile, content: Content): CommandOf<"createFile"> {
    const { parent, name, reserved, mode, uid, gid, umask, changes, times } = file;
    return {
      kind: "createFile",
      ...{ parent, name, reserved, mode, uid, gid, umask, content, changes, times },
      writeType: file.writeType ?? this.#options.config.client.writeType,
      byDefault: file.writeType === undefined,
      staysOpen: false,
    };
  }

  /**
   * Commits the commands before the first one that is refused, and returns their statuses. Returns
   * none if the first operation is a file that needs a handle.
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
    if (refused > 0) return this.#send(operations.slice(0, refused), commands.slice(0, refused));
    const first = results[0]!;
    if (!first.ok && first.code === "Stale" && commands[0]?.kind === "createFile") {
      this.#parts.shared.smallWrites.pause(commands[0].parent);
      return [];
    }
    return operations.map((operation, i) => {
      const { status } = unwrap(results[i]!, describe(operation));
      if ("reserved" in operation) this.discard(operation.reserved);
      if (operation.kind === "createFile") this.#parts.shared.writtenBytes += operation.data.length;
      this.#parts.commands.cacheResult(commands[i]!, status, at);
      return status;
    });
  }

  async #writeThroughHandle(file: NewFile): Promise<FileStatus> {
    const handle = await this.commitOpen(file);
    await handle.close();
    return handle.status;
  }
}

/** Returns as many leading commands as fit in one request. */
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
