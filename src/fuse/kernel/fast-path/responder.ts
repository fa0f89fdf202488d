/**
 * Answers the requests for the cached small files of data sets, on whichever thread has read them. It
 * uses only shared memory and open pack files, and never waits. Anything else is left to the service.
 *
 * Invariants
 * 1. Names, attributes and new handles go only to a caller with a permit (fast-path.ts).
 * 2. An open succeeds only if a pack holds the file. In a shared data set, that is its public copy,
 *    which exists only if everyone may read the file.
 * 3. An answer has no effect besides its entry in the log, so a request may be answered twice.
 */
import { constants } from "node:fs";
import { findPacked, type PacksMemory } from "../../../client/files/open-packs.ts";
import { readPieces } from "../../../client/executor/pieces.ts";
import { unitBytes } from "../../../lib/codec/chunk-checksums.ts";
import { errnoOf } from "../../../lib/errors.ts";
import { type InodeId, isDataSetId, rootInodeId } from "../../../lib/ids.ts";
import { isStableId, plainIdOf, topIdOf } from "../../../lib/stable-paths.ts";
import { accessAclName } from "../../../rpc/inode-rules/acl.ts";
import { firstGivenHandle } from "../../handle-numbers.ts";
import { attrReply, emptyReply, entryReply, headerFor } from "../protocol/replies.ts";
import { type Lifetimes, openReply, seal } from "../protocol/replies.ts";
import { decodeBody, decodeHeader, type Header, type ReadBody } from "../protocol/requests.ts";
import { inHeader, opcode, openFlag } from "../protocol/structures.ts";
import type { Answer } from "./answer-log.ts";
import { FileTable, type FileTableMemory, sharedNowMs } from "./file-table.ts";

const { lookup, getattr, getxattr, open, read, flush, release } = opcode;
const opcodes: ReadonlySet<number> = new Set([
  lookup,
  getattr,
  getxattr,
  open,
  read,
  flush,
  release,
]);
/** The flags of an open that does more than read. 0o40 is that of execve(2). */
const otherAccess = constants.O_WRONLY | constants.O_RDWR | constants.O_TRUNC | 0o40;

export interface ResponderMemory {
  readonly tables: readonly FileTableMemory[];
  readonly packs: PacksMemory;
  /**
   * The first cell has the first request id that is not to be answered. The others have the uids whose
   * requests are left to the access log, or -1.
   */
  readonly limit: Float64Array;
  /** Undefined if each caller is shown its own attributes. */
  readonly lifetimes: Pick<Lifetimes, "nameMs" | "attributesMs" | "clusterTag"> | undefined;
  /** Whether all callers count as root, as on an id-mapped mount. */
  readonly hidesCallers: boolean;
  /** The directory that the kernel knows as the root. */
  readonly mounted: InodeId;
}

export interface Outlet {
  readonly log: (answer: Answer) => void;
  /** Returns whether the kernel took the reply. */
  readonly send: (chunks: Uint8Array[]) => boolean;
}

export class Responder {
  readonly #memory: ResponderMemory;
  readonly #tables: FileTable[];
  readonly #lifetimes: Lifetimes | undefined;
  readonly #outlet: Outlet;
  #startedMs = 0;

  constructor(memory: ResponderMemory, outlet: Outlet) {
    const { lifetimes } = memory;
    this.#memory = memory;
    this.#tables = memory.tables.map((each) => new FileTable(each));
    this.#lifetimes = lifetimes && { ...lifetimes, fileMsOf: () => lifetimes.attributesMs };
    this.#outlet = outlet;
  }

  /** Returns whether it has answered the request. */
  answer(message: Buffer): boolean {
    if (!opcodes.has(message.readUInt32LE(inHeader.opcode))) return false;
    const sent = decodeHeader(message);
    const header = this.#memory.hidesCallers ? { ...sent, uid: 0, gid: 0 } : sent;
    const { node, unique, generation } = header;
    if (Math.abs(unique) >= this.#memory.limit[0]!) return false;
    if (this.#memory.limit.includes(header.uid, 1)) return false;
    const directory = node === rootInodeId ? this.#memory.mounted : node;
    if (!isDataSetId(directory) && this.#tables.every(({ memory }) => memory.root !== directory))
      return false;
    this.#startedMs = sharedNowMs();
    const body = decodeBody(message);
    if (body.kind === "lookup") return this.#lookUp(header, directory, body.name);
    const table = generation === 0 ? this.#tables.find((each) => each.covers(node)) : undefined;
    const row = table?.rowOf(node);
    if (table === undefined || row === undefined) return false;
    if (body.kind === "read") return isOwn(body) && this.#read(table, row, header, body);
    if (body.kind === "flush" || body.kind === "release")
      return isOwn(body) && this.#reply(body.kind, header, emptyReply, body.handle);
    if (table.permittedMs(header, this.#startedMs) <= 0) return false;
    if (body.kind === "open") {
      if ((body.flags & otherAccess) !== 0 || this.#find(table, row) === undefined) return false;
      // The kernel never repeats a request id, so this is unique even after a restart.
      const handle = firstGivenHandle + Math.abs(unique);
      const reply = openReply(handle, openFlag.keepCache | openFlag.noFlush);
      return this.#reply("open", header, reply, handle);
    }
    if (body.kind === "getxattr" && body.name === accessAclName)
      return this.#reply("getxattr", header, emptyReply, 0, errnoOf.NoData);
    if (body.kind !== "getattr" || this.#lifetimes === undefined) return false;
    return this.#reply("getattr", header, attrReply(table.statusOf(row), this.#lifetimes));
  }

  #lookUp(header: Header, directory: InodeId, name: string): boolean {
    const parent = isStableId(directory) ? plainIdOf(directory) : directory;
    const table = this.#tables.find((each) =>
      each.memory.root === parent
        ? each.currentMs(this.#startedMs) > 0
        : each.covers(parent) || topIdOf(each.memory) === directory,
    );
    const permittedMs = table?.permittedMs(header, this.#startedMs) ?? 0;
    let lifetimes = this.#lifetimes;
    if (table === undefined || lifetimes === undefined || permittedMs <= 0) return false;
    const row = table.rowNamed(table.covers(parent) ? parent : table.memory.root, name);
    if (row === undefined) return false;
    // A sync changes the names in the root. It may have happened since the permit was given.
    if (parent === table.memory.root) {
      const knownMs = Math.max(0, Math.min(permittedMs, table.currentMs(this.#startedMs)));
      lifetimes = { ...lifetimes, nameMs: Math.min(lifetimes.nameMs, Math.floor(knownMs)) };
    }
    return this.#reply("lookup", header, entryReply(table.statusOf(row), lifetimes));
  }

  #read(table: FileTable, row: number, header: Header, body: ReadBody): boolean {
    const packed = this.#find(table, row);
    if (packed === undefined || body.offset >= packed.length) return false;
    const end = Math.min(body.offset + body.size, packed.length);
    // Only the units with wanted bytes are read and verified.
    const start = body.offset - (body.offset % unitBytes);
    const length = Math.min(Math.ceil(end / unitBytes) * unitBytes, packed.length) - start;
    const { descriptor, inMemory } = packed;
    const [position, crcs] = [packed.position + start, packed.crcs.slice(start / unitBytes)];
    const [from, to] = [body.offset - start, end - start];
    const chunks = readPieces([{ descriptor, inMemory, position, length, crcs, from, to }]);
    if (!Array.isArray(chunks)) return false;
    this.#log("read", header, body.handle, to - from, 0);
    return this.#outlet.send([headerFor(header.unique, to - from), ...chunks]);
  }

  #find(table: FileTable, row: number) {
    const packed = findPacked(this.#memory.packs, table.blockFileOf(row));
    return packed?.length === table.sizeOf(row) ? packed : undefined;
  }

  #reply(kind: Answer["kind"], header: Header, reply: Buffer, handle = 0, errno = 0): boolean {
    this.#log(kind, header, handle, 0, errno);
    seal(reply, header.unique, errno);
    return this.#outlet.send([reply]);
  }

  #log(
    kind: Answer["kind"],
    { node, uid }: Header,
    handle: number,
    size: number,
    errno: number,
  ): void {
    const ms = sharedNowMs() - this.#startedMs;
    this.#outlet.log({ kind, node, handle, size, errno, ms, uid });
  }
}

function isOwn({ handle }: { readonly handle: number }): boolean {
  return handle >= firstGivenHandle;
}
