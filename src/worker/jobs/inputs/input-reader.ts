/**
 * Reads the recorded versions of a job's input files, and the indexes of its data sets.
 *
 * Invariant: a read returns the recorded bytes or fails, whatever has happened to the file since.
 */
import { buffer } from "node:stream/consumers";
import { type Entry, UnreadablePart } from "../../../data-sets/index-reader.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { withRetries } from "../../../lib/retry/retry.ts";
import type { InputLayout } from "../../../rpc/protocol/lineage/job-files.ts";
import type { FileLayout } from "../../../rpc/protocol/types/layouts.ts";
import type { RunJobTask } from "../../../rpc/protocol/tasks.ts";
import { textOf } from "../../../ufs/paths.ts";
import type { Generations, OpenGeneration, StoredObject } from "../../data-sets/generations.ts";
import type { AttemptLeader } from "../attempt-leader.ts";
import { type Buckets, readVersion } from "../bucket-versions.ts";

export type Content = AsyncIterable<Uint8Array>;

/** Bytes [offset, offset + length) of a file. */
interface Range {
  readonly offset: number;
  readonly length: number;
}

/** A file outside data sets, and the page of `AttemptLeader.inputPage` that has it. */
export interface RecordedFile extends Omit<InputLayout, "input" | "layout"> {
  layout: FileLayout | undefined;
  readonly page: number;
}

export type InputContent = RecordedFile | StoredObject;

export interface FileSources {
  readonly readFile: (layout: FileLayout, signal: AbortSignal) => Content;
  readonly signal: AbortSignal;
}

export interface InputSources extends FileSources {
  readonly readRange: (layout: FileLayout, range: Range, signal: AbortSignal) => Content;
  readonly leader: Pick<AttemptLeader, "inputPage">;
  readonly generations: Pick<Generations, "with" | "read">;
  readonly mounts: Buckets;
}

interface OpenFile {
  readonly id: number;
  readonly size: number;
  readonly content: InputContent;
}

/** The default of `client.outageTimeoutMs`. A long job must not start over for a short outage. */
const outageMs = 300_000;
/** The kernel asks for 128 KiB at a time, which would make a scan wait for the UFS all the time. */
const windowBytes = 2 * 2 ** 20;
const windowsAhead = 4;
const windowsKept = 32;
const scansKept = 256;

export class InputReader {
  readonly #sources: InputSources;
  readonly #inputs: RunJobTask["inputs"];
  readonly #generations = new Map<InodeId, OpenGeneration>();
  /** By file id and index. */
  readonly #windows = lru<string, Promise<Buffer>>(windowsKept);
  /** The consecutive bytes [from, to) that were last read from a file, by its id. */
  readonly #scans = lru<number, { from: number; to: number }>(scansKept);

  constructor(sources: InputSources, inputs: RunJobTask["inputs"]) {
    this.#sources = sources;
    this.#inputs = inputs;
  }

  /** Calls `use` with a generation, and again after an outage or a repair of its index. */
  inGeneration<T>(first: InodeId, use: (open: OpenGeneration) => Promise<T>): Promise<T> {
    const { generations, signal } = this.#sources;
    const reopen = () => {
      const retryIf = (error: unknown) => error instanceof UnreadablePart || isOutage(error);
      return withRetries(policies.restart, { signal, timeoutMs: outageMs, retryIf }, () =>
        generations.with(first, signal, (found) => {
          const { reader } = this.#inputs.find(({ indexed }) => indexed?.first === first) ?? {};
          const open = { ...found, objectOf: (entry: Entry) => found.objectOf(entry, reader) };
          this.#generations.set(first, open);
          return use(open);
        }),
      );
    };
    const known = this.#generations.get(first);
    return known === undefined ? reopen() : use(known).catch(reopen);
  }

  /** Yields all of a file, once the first chunk is requested. */
  readWhole(content: InputContent): Content {
    if ("blockFile" in content) return this.#readObject(content, { from: 0, to: content.size });
    const { path: input, layout, pinned } = content;
    const sources = this.#sources;
    return pinned ? readVersion(pinned, { ...sources, input }) : readAll(layout!, sources);
  }

  /**
   * Returns a range of a file that is not `pinned`, and reads ahead of a scan.
   * @throws WeirError `Stale` or `JobFailed` if the recorded version is gone
   */
  async read(file: OpenFile, { offset, length }: Range): Promise<Uint8Array> {
    const to = Math.min(offset + length, file.size);
    if (to <= offset) return new Uint8Array();
    if (file.size <= windowBytes) return this.#fetch(file, offset, to);
    const last = this.#scans.get(file.id);
    const from = last?.to === offset ? last.from : offset;
    this.#scans.set(file.id, { from, to });
    const [first, end] = [Math.floor(offset / windowBytes), Math.ceil(to / windowBytes)];
    // Read ahead by as much as the scan has read, so that a few samples fetch little.
    const ahead = Math.min(windowsAhead, Math.floor((2 * (offset - from)) / windowBytes));
    if (ahead === 0 && !this.#windows.has(`${file.id} ${first}`))
      return this.#fetch(file, offset, to);
    const windows: Promise<Buffer>[] = [];
    for (let i = first; i < end + ahead && i * windowBytes < file.size; i++)
      windows.push(this.#window(file, i));
    const wanted = await Promise.all(windows.slice(0, end - first));
    const bytes = wanted.length === 1 ? wanted[0]! : Buffer.concat(wanted);
    return bytes.subarray(offset - first * windowBytes, to - first * windowBytes);
  }

  #window(file: OpenFile, index: number): Promise<Buffer> {
    const key = `${file.id} ${index}`;
    let window = this.#windows.get(key);
    if (window === undefined) {
      const from = index * windowBytes;
      window = this.#fetch(file, from, Math.min(from + windowBytes, file.size));
      // The job may never need this window.
      window.catch(() => this.#windows.delete(key));
      this.#windows.set(key, window);
    }
    return window;
  }

  async #fetch({ content }: OpenFile, from: number, to: number): Promise<Buffer> {
    const { signal } = this.#sources;
    const options = { signal, timeoutMs: outageMs, retryIf: isOutage };
    const bytes = await withRetries(policies.restart, options, () =>
      "blockFile" in content
        ? buffer(this.#readObject(content, { from, to }))
        : this.#readRecorded(content, { offset: from, length: to - from }),
    );
    if (bytes.length === to - from) return bytes;
    const reason = `got ${bytes.length} bytes, expected ${to - from}`;
    throw new WeirError("Corrupt", `Cannot read the input "${textOf(content.path)}": ${reason}`);
  }

  /**
   * A layout can be hours old. The file may since have been uploaded and evicted, or renamed in its UFS.
   * So after a failure the leader is asked again, and it locates only the recorded content.
   */
  async #readRecorded(file: RecordedFile, range: Range): Promise<Buffer> {
    const { readRange, leader, signal } = this.#sources;
    const read = () => buffer(readRange(file.layout!, range, signal)).catch(explainDeletion);
    return read().catch(async (cause: unknown) => {
      signal.throwIfAborted();
      const { files } = await leader.inputPage(file.page);
      const { layout } = files.find(({ path }) => path === file.path) ?? {};
      if (layout === undefined) {
        const text = `Cannot read the input "${textOf(file.path)}": it was changed after the job had started`;
        throw new WeirError("Stale", text, { cause });
      }
      file.layout = layout;
      return read();
    });
  }

  async *#readObject(object: StoredObject, range: { from: number; to: number }): Content {
    const { generations, signal } = this.#sources;
    try {
      yield* generations.read(object, range, signal);
    } catch (error) {
      if (hasCode(error, "PermissionDenied") && object.reader !== undefined)
        throw new WeirError("JobFailed", error.message, { cause: error });
      if (!hasCode(error, "Stale", "NotFound")) throw error;
      const reason = "its object has changed since the data set was indexed; run weir fs sync";
      const text = `Cannot read "${textOf(object.path)}" of a data set: ${reason}`;
      throw new WeirError("JobFailed", text);
    }
  }
}

function isOutage(error: unknown): boolean {
  return hasCode(error, "Unavailable", "DeadlineExceeded", "Busy");
}

/** A deleted object is no outage. Another attempt needs the leader to sync the file first. */
function explainDeletion(error: unknown): never {
  const { cause } = error as Error;
  throw hasCode(error, "Unavailable") && hasCode(cause, "NotFound") ? cause : error;
}

/** Yields a file's content, once the first chunk is requested. */
export async function* readAll(layout: FileLayout, { readFile, signal }: FileSources): Content {
  signal.throwIfAborted();
  let size = 0;
  try {
    for await (const chunk of readFile(layout, signal)) {
      size += chunk.length;
      yield chunk;
    }
  } catch (error) {
    explainDeletion(error);
  }
  if (size === layout.status.size) return;
  throw new WeirError(
    "Corrupt",
    `Cannot stage inode ${layout.status.inode}: got ${size} bytes, expected ${layout.status.size}`,
  );
}
