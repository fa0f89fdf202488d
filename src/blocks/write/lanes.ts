/**
 * Puts the streams of one write in order. One thread and one NATS connection carry about 1 GiB/s, so
 * a fast writer opens further streams, called lanes, and spreads its batches over them. Each stream
 * skips the bytes that the others carry:
 *
 *     first stream   chunks [0, 4)   skip 8                    chunks [12, 16)   skip 4   flush
 *     lane           skip 4   chunks [4, 8)   skip 8                             chunks [16, 20)
 *     lane           skip 8                   chunks [8, 12)
 *
 * Threads receive, verify and forward the streams in parallel. Only the appends wait for each other,
 * as they would for the kernel's lock on the file.
 *
 * Invariants
 * 1. The sink sees one sequential writer. A skip ends when the other streams have filled it, so a
 *    flush covers everything before its position.
 * 2. Only the first stream opens, flushes and closes the sink. Its end fails the waits of its lanes.
 * 3. Streams cannot deadlock: the earliest missing batch waits for no other.
 * 4. A lane joins by a random key, under the same user. The first stream's token authorizes its data.
 */
import { WeirError } from "../../lib/errors.ts";
import type { OpenHeader } from "../messages.ts";
import { type BlockFileSink, blockFileName, type BlockService, type BlockUser } from "../types.ts";

type Opener = Pick<BlockService, "openBlockFile">;

interface SharedWrite {
  readonly sink: BlockFileSink;
  /** The sink's length once the running append has ended. */
  end: number;
  isOver: boolean;
  /** Resolved and replaced after each append, and when a stream ends. */
  changed: PromiseWithResolvers<void>;
}

export class Lanes {
  readonly #service: Opener;
  readonly #writes = new Map<string, SharedWrite>();

  constructor(service: Opener) {
    this.#service = service;
  }

  /** Returns the service with which to open the sink of a stream. */
  serviceFor({ lane }: OpenHeader, user: BlockUser | undefined): Opener {
    if (lane === undefined) return this.#service;
    return {
      openBlockFile: async (blockFile, options) => {
        const key = JSON.stringify([user?.name, blockFileName(blockFile), lane.key]);
        if (lane.joins) return sinkOfStream(this.#writes.get(key), options.resumeAt);
        const sink = await this.#service.openBlockFile(blockFile, options);
        const write: SharedWrite = {
          sink,
          end: sink.length,
          isOver: false,
          changed: Promise.withResolvers(),
        };
        this.#writes.set(key, write);
        return sinkOfStream(write, sink.length, () => {
          write.isOver = true;
          if (this.#writes.get(key) === write) this.#writes.delete(key);
        });
      },
    };
  }
}

/** Returns one stream's view of a write. Only the first stream has `endWrite`. */
function sinkOfStream(
  write: SharedWrite | undefined,
  from: number,
  endWrite?: () => void,
): BlockFileSink {
  if (write === undefined) throw hasEnded();
  const { sink } = write;
  let length = from;
  let isOver = false;
  const wake = (): void => {
    write.changed.resolve();
    write.changed = Promise.withResolvers();
  };
  const check = (): void => {
    if (isOver || write.isOver) throw hasEnded();
  };
  const end = (): void => {
    isOver = true;
    endWrite?.();
    wake();
  };
  const owned = (): BlockFileSink => {
    if (endWrite !== undefined) return sink;
    throw new WeirError("ProtocolError", "Cannot write a block file: a lane carries only data");
  };
  return {
    get length() {
      return length;
    },
    ...(sink.downstreamToken && { downstreamToken: () => sink.downstreamToken!() }),
    skip: async (bytes) => {
      length += bytes;
      while (sink.length < length) {
        check();
        await write.changed.promise;
      }
    },
    append: async (chunk) => {
      check();
      if (length !== write.end) {
        const reason = `a stream continues at ${length}, expected ${write.end}`;
        throw new WeirError("ProtocolError", `Cannot write a block file: ${reason}`);
      }
      write.end = length += chunk.length;
      await sink.append(chunk);
      wake();
    },
    preferDisk: async () => owned().preferDisk?.(),
    flush: async (options) => owned().flush(options),
    close: async (options) => owned().close(options).finally(end),
    abort: async () => {
      end();
      if (endWrite !== undefined) await sink.abort();
    },
  };
}

function hasEnded(): WeirError {
  return new WeirError("Unavailable", "Cannot write a block file: the write has ended");
}
