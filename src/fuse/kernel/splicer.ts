/**
 * Answers whose bytes go from a file to /dev/fuse without coming into this process: a pipe takes the header and references to the
 * file's pages, and the kernel copies from these, once. (splice(2); fs/fuse/dev.c, `fuse_dev_splice_write`)
 *
 * Invariant: between two answers the pipe is empty. One in which a failure may have left something is not used again.
 */
import { closeSync, constants } from "node:fs";
import type { FileBytes } from "../../client/file-system.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CLibrary } from "./libc.ts";

/** O_CLOEXEC, F_SETPIPE_SZ. */
const closesOnExec = 0o2000000;
const setPipeBytes = 1031;
/** The first is for an answer of 1 MiB, and takes CAP_SYS_RESOURCE, which root may lack in a block file. */
const pipeSizes = [2 * 1024 * 1024, 1024 * 1024];
/** A pipe counts pages, of 64 KiB at most: the header has one, and the bytes may begin in the middle of another. */
const spareBytes = 2 * 64 * 1024;

/** So many failures in a row are not of single answers: a sandbox may forbid the calls. */
const maxFailures = 1000;

interface Pipe {
  readonly from: number;
  readonly to: number;
  readonly spaceBytes: number;
}

export class Splicer {
  readonly #calls;
  readonly #logger: Logger;
  #pipe: Pipe | undefined;
  #failures = 0;

  constructor(library: CLibrary, logger: Logger) {
    this.#logger = logger;
    this.#calls = {
      pipe: library.declare("int pipe2(void *ends, int flags)"),
      control: library.declare("int fcntl(int descriptor, int command, ...)"),
      write: library.declare("long write(int descriptor, const void *bytes, size_t length)"),
      splice: library.declare(
        "long splice(int from, int64_t *at, int to, void *, size_t length, int flags)",
      ),
    };
  }

  /** Makes the pipe if there is none; answers how many bytes it can send behind a header, 0 where it gets no pipe. */
  prepare(): number {
    if (this.#failures >= maxFailures) return 0;
    this.#pipe ??= this.#open();
    if (this.#pipe === undefined) this.#fail();
    return this.#pipe?.spaceBytes ?? 0;
  }

  /** Writes `header` and the bytes to `device` in one; false where that was not done, for whatever reason. Waits for nothing. */
  send(device: number, header: Buffer, { descriptor, position, length }: FileBytes): boolean {
    if (length > this.prepare() || this.#pipe === undefined) return false;
    const pipe = this.#pipe;
    const { write, splice } = this.#calls;
    const total = header.length + length;
    const isSent =
      write(pipe.to, header, header.length) === header.length &&
      splice(descriptor, [position], pipe.to, null, length, 0) === length &&
      splice(pipe.from, null, device, null, total, 0) === total;
    if (isSent) this.#failures = 0;
    else this.#fail();
    return isSent;
  }

  /** Who sends again gets another pipe. */
  close(): void {
    if (this.#pipe === undefined) return;
    closeSync(this.#pipe.from);
    closeSync(this.#pipe.to);
    this.#pipe = undefined;
  }

  #fail(): void {
    this.close();
    if (++this.#failures < maxFailures) return;
    this.#logger.warn({}, "answers cannot be spliced to the kernel: they are copied from now on");
  }

  #open(): Pipe | undefined {
    const { pipe, control } = this.#calls;
    const ends = new Int32Array(2);
    if (pipe(ends, constants.O_NONBLOCK | closesOnExec) !== 0) return undefined;
    const [from, to] = [ends[0]!, ends[1]!];
    const size = pipeSizes.find((each) => control(to, setPipeBytes, "int", each) >= each);
    if (size !== undefined) return { from, to, spaceBytes: size - spareBytes };
    closeSync(from);
    closeSync(to);
    return undefined;
  }
}
