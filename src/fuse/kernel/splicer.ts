/**
 * Splices replies from a file to /dev/fuse through a pipe, so the data is copied only once, by the
 * kernel. See splice(2) and `fuse_dev_splice_write` in fs/fuse/dev.c.
 *
 * Invariant: the pipe is empty between replies. After a failure it is discarded.
 */
import { closeSync, constants, openSync } from "node:fs";
import type { StoredPiece } from "../../client/executor/pieces.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CLibrary } from "../../lib/os/libc.ts";

/** The Linux constants O_CLOEXEC and F_SETPIPE_SZ. */
const closesOnExec = 0o2000000;
const setPipeBytes = 1031;
/** Pipe sizes to try. A 1 MiB reply needs the larger one, which requires CAP_SYS_RESOURCE. */
const pipeSizes = [2 * 1024 * 1024, 1024 * 1024];
/** Pipe space reserved for overhead: one page (up to 64 KiB) each for the header and alignment. */
const slackBytes = 2 * 64 * 1024;

/** Consecutive failures after which splicing is disabled. A sandbox may forbid the calls. */
const maxFailures = 1000;

type FileBytes = Pick<StoredPiece, "descriptor" | "position" | "length">;

interface Pipe {
  /** Open for reading and writing. */
  readonly descriptor: number;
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
      close: library.declare("int close(int descriptor)"),
      control: library.declare("int fcntl(int descriptor, int command, ...)"),
      write: library.declare("long write(int descriptor, const void *bytes, size_t length)"),
      splice: library.declare(
        "long splice(int from, int64_t *at, int to, void *, size_t length, int flags)",
      ),
    };
  }

  /** Creates the pipe if needed. Returns its maximum payload in bytes, or 0 without a pipe. */
  prepare(): number {
    if (this.#failures >= maxFailures) return 0;
    this.#pipe ??= this.#open();
    if (this.#pipe === undefined) this.#fail();
    return this.#pipe?.spaceBytes ?? 0;
  }

  /** Writes `header` and the data as one message, without blocking. Returns false on failure. */
  send(device: number, header: Buffer, { descriptor, position, length }: FileBytes): boolean {
    if (length > this.prepare() || this.#pipe === undefined) return false;
    const pipe = this.#pipe.descriptor;
    const { write, splice } = this.#calls;
    const total = header.length + length;
    const isSent =
      write(pipe, header, header.length) === header.length &&
      splice(descriptor, [position], pipe, null, length, 0) === length &&
      splice(pipe, null, device, null, total, 0) === total;
    if (isSent) this.#failures = 0;
    else this.#fail();
    return isSent;
  }

  /** Closes the pipe. The next `send` creates a new one. */
  close(): void {
    if (this.#pipe === undefined) return;
    closeSync(this.#pipe.descriptor);
    this.#pipe = undefined;
  }

  #fail(): void {
    this.close();
    if (++this.#failures < maxFailures) return;
    this.#logger.warn({}, "splice keeps failing: replies are copied from now on");
  }

  #open(): Pipe | undefined {
    const { pipe, control, close } = this.#calls;
    const ends = new Int32Array(2);
    if (pipe(ends, constants.O_NONBLOCK | closesOnExec) !== 0) return undefined;
    try {
      const size = pipeSizes.find((each) => control(ends[1], setPipeBytes, "int", each) >= each);
      if (size === undefined) return undefined;
      // When a thread ends or crashes, Node closes the descriptors that it has opened itself.
      const descriptor = openSync(
        `/proc/self/fd/${ends[0]}`,
        constants.O_RDWR | constants.O_NONBLOCK,
      );
      return { descriptor, spaceBytes: size - slackBytes };
    } catch {
      return undefined;
    } finally {
      for (const end of ends) close(end);
    }
  }
}
