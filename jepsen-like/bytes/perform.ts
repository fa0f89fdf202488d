/** Executes "bytes" operations through the public API and returns their results. */
import { WeirError } from "../../src/client/sdk.ts";
import { sleep } from "../../src/lib/clock.ts";
import { bytesOf, type Content, checksumsOf } from "./content.ts";
import { isOwnedBy } from "./generator.ts";
import {
  type BytesInput,
  type BytesOperation,
  type BytesOutput,
  type BytesResult,
  wholeFile,
  type WriteType,
} from "./operations.ts";

/** The subset of the SDK that a mount can also provide. Every failure is a `WeirError`. */
export interface Files {
  touch(path: string): Promise<void>;
  rename(from: string, to: string): Promise<void>;
  remove(path: string): Promise<void>;
  writeFile(
    path: string,
    pieces: Iterable<Uint8Array>,
    how: { writeType: WriteType },
  ): Promise<unknown>;
  open(path: string, mode?: "r" | "r+" | "a"): Promise<Handle>;
}

export interface Handle {
  readInto(target: Uint8Array, offset: number): Promise<number>;
  write(offset: number, bytes: Uint8Array): Promise<unknown>;
  truncate(size: number): Promise<void>;
  close(): Promise<void>;
}

export interface PerformerOptions {
  readonly files: Files;
  readonly client: number;
  /** A directory that the client touches when it needs a dummy change. */
  readonly own: string;
  /** A call that takes longer than this counts as stuck. */
  readonly stuckMs: number;
  /**
   * Returns whether faults may go on. The limit of a call that can wait for write-back then starts
   * again, because such a wait has no timeout while write-back makes progress.
   */
  readonly isDisturbed?: () => boolean;
  /** Returns whether an overwrite of the file has been neither finished nor rolled back. */
  readonly isUnfinished?: (path: string) => Promise<boolean>;
}

const chunkBytes = 2 ** 20;
/** Larger than any file in a run. */
const targetBytes = 24 * 2 ** 20;

/** Runs operations sequentially. After a stuck one it may continue with other files. */
export class Performer {
  readonly #options: PerformerOptions;
  /** The read buffer. */
  #target = Buffer.allocUnsafeSlow(targetBytes);

  constructor(options: PerformerOptions) {
    this.#options = options;
  }

  async perform(input: BytesInput): Promise<BytesOperation> {
    const { client, stuckMs, isDisturbed } = this.#options;
    const call = new Call(stuckMs, isDisturbed);
    const calledNs = process.hrtime.bigint();
    const result = await Promise.race([this.#answer(input, call), call.stuck]);
    call.end();
    // The stuck call may still write to the old buffer.
    if (result.kind === "stuck") this.#target = Buffer.allocUnsafeSlow(targetBytes);
    return { client, input, calledNs, returnedNs: process.hrtime.bigint(), result };
  }

  async #answer(input: BytesInput, call: Call): Promise<BytesResult> {
    try {
      return { kind: "ok", output: await this.#outputOf(input, call) };
    } catch (error) {
      if (!(error instanceof WeirError)) throw error;
      const { code, message, outcome } = error;
      return { kind: outcome === "unknown" ? "unknown" : "failed", code: `${code}: ${message}` };
    }
  }

  async #outputOf(input: BytesInput, call: Call): Promise<BytesOutput> {
    const { files, client, own, isUnfinished } = this.#options;
    const { path } = input;
    switch (input.kind) {
      case "settle":
        // A truncation that timed out may still be queued, and the touch follows it.
        await call.to("touching a directory", () => files.touch(own));
        await call.flush("waiting for a rollback", async () => {
          while (await isUnfinished?.(path)) await sleep(200);
        });
        await call.to("touching a directory", () => files.touch(own));
        return this.#read({ path, from: 0, length: wholeFile, isOwn: true }, call);
      case "read":
        return this.#read({ ...input, isOwn: isOwnedBy(path, client) }, call);
      case "write": {
        const { content, writeType } = input;
        await call.flush("writing", () => files.writeFile(path, inPieces(content), { writeType }));
        break;
      }
      case "append":
        await this.#change({ path, mode: "a" }, call, (handle) =>
          handle.write(0, bytesOf([input.piece])),
        );
        break;
      case "overwrite":
        await this.#change({ path, mode: "r+" }, call, (handle) =>
          handle.write(input.at, bytesOf([input.piece])),
        );
        break;
      case "truncate":
        await this.#change({ path, mode: "r+" }, call, (handle) => handle.truncate(input.size));
        break;
      case "rename":
        await call.to("renaming", () => files.rename(path, input.to));
        break;
      case "remove":
        await call.to("removing", () => files.remove(path));
    }
    return { kind: "done" };
  }

  async #change(
    { path, mode }: { path: string; mode: "a" | "r+" },
    call: Call,
    use: (handle: Handle) => Promise<unknown>,
  ): Promise<void> {
    const handle = await call.to("opening", () => this.#options.files.open(path, mode));
    try {
      await call.to("changing", () => use(handle));
    } catch (error) {
      await call.flush("closing after a failure", () => handle.close()).catch(() => undefined);
      throw error;
    }
    await call.flush("closing", () => handle.close());
  }

  /** Reads another client's file in a single call, because several could see different versions. */
  async #read(
    { path, from, length, isOwn }: { path: string; from: number; length: number; isOwn: boolean },
    call: Call,
  ): Promise<BytesOutput> {
    let handle: Handle;
    try {
      handle = await call.to("opening", () => this.#options.files.open(path));
    } catch (error) {
      if (error instanceof WeirError && error.code === "NotFound") return { kind: "absent" };
      throw error;
    }
    const wanted = this.#target.subarray(0, length);
    let done = 0;
    try {
      for (;;) {
        const part = wanted.subarray(done, isOwn ? done + chunkBytes : undefined);
        const got = await call.to("reading", () => handle.readInto(part, from + done));
        done += got;
        // The page cache returns a short read before an error, and the error on the next call.
        if (!isOwn || got === 0 || done === wanted.length) break;
      }
    } finally {
      await call.to("closing", () => handle.close());
    }
    return { kind: "bytes", length: done, checksums: checksumsOf(wanted.subarray(0, done)) };
  }
}

/** Tracks the call that an operation is waiting for. */
class Call {
  readonly stuck: Promise<BytesResult>;
  readonly #stuckMs: number;
  readonly #isDisturbed: () => boolean;
  #give: (result: BytesResult) => void = () => undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor(stuckMs: number, isDisturbed = () => false) {
    this.#isDisturbed = isDisturbed;
    this.#stuckMs = stuckMs;
    this.stuck = new Promise((resolve) => (this.#give = resolve));
  }

  async to<T>(operation: string, call: () => Promise<T>): Promise<T> {
    this.#limit(operation, () => false);
    return call();
  }

  /** Like `to`, for a call that may wait for write-back. */
  async flush<T>(operation: string, call: () => Promise<T>): Promise<T> {
    this.#limit(operation, this.#isDisturbed);
    return call();
  }

  #limit(operation: string, isExcused: () => boolean): void {
    clearTimeout(this.#timer);
    const expire = isExcused()
      ? () => this.#limit(operation, isExcused)
      : () => this.#give({ kind: "stuck", waitedFor: operation });
    this.#timer = setTimeout(expire, this.#stuckMs);
  }

  end(): void {
    clearTimeout(this.#timer);
  }
}

function* inPieces(content: Content): Generator<Uint8Array> {
  for (const piece of content) yield bytesOf([piece]);
}
