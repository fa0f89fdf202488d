/** The block protocol server: one subscription per worker, with streams identified by inbox. */
import type { Msg } from "nats";
import { toWeirError } from "../lib/errors.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import { createBlockClient } from "./client.ts";
import type { BlockConnection } from "./connection.ts";
import {
  decodeMessage,
  encodeMessage,
  inboxRoot,
  streamOfInbox,
  workerSubject,
} from "./messages.ts";
import { serveRead } from "./serve-read.ts";
import { serveWrite } from "./serve-write.ts";
import { ServerStream } from "./server-stream.ts";
import type { BlockService } from "./types.ts";

export interface ServeBlocksOptions {
  readonly clusterName: string;
  readonly worker: WorkerId;
  readonly service: BlockService;
  readonly logger: Logger;
  /** Idle timeout for the next worker of a chain. Default: 10 s. */
  readonly deadlineMs?: number | undefined;
  /** Timeout for one disk or UFS operation. Default: 5 min. */
  readonly attemptTimeoutMs?: number | undefined;
}

/** Lengths are bounded because NATS disconnects a worker that replies to an overlong subject. */
const streamSubject = /^\.(read|open|flow)\.([\w-]{1,32}\.\d{1,16})$/;

/** Serves a worker's reads and writes until closed, across NATS reconnects. */
export function serveBlocks(
  connection: BlockConnection,
  options: ServeBlocksOptions,
): { close(): Promise<void> } {
  const { worker, service, logger, deadlineMs, attemptTimeoutMs } = options;
  const root = workerSubject(options.clusterName, worker);
  const client = createBlockClient(connection, options);
  const streams = new Map<string, { stream: ServerStream; done: Promise<void> }>();

  const start = (inbox: string, run: (stream: ServerStream) => Promise<void>): void => {
    const key = streamOfInbox(inbox);
    if (streams.has(key)) return;
    const stream = new ServerStream(connection, inbox, () => streams.delete(key), attemptTimeoutMs);
    // Register the stream first, so that follow-up messages find it.
    const entry = { stream, done: Promise.resolve() };
    streams.set(key, entry);
    entry.done = run(stream).catch((error: unknown) => {
      stream.fail(toWeirError(error, "Cannot serve a block stream"));
    });
  };

  const onMessage = (received: Msg): void => {
    const [, action, key] = streamSubject.exec(received.subject.slice(root.length)) ?? [];
    if (key === undefined) return;
    // Use the reply subject only to learn whether a response is expected (it is empty for a
    // cancel). The sender could forge it, so derive the inbox from the request's subject instead.
    const reply = received.reply === "" ? undefined : `${inboxRoot(options.clusterName)}.${key}`;
    const message = decodeMessage(received.data);
    const { header } = message;
    if (action === "flow") {
      const entry = streams.get(key);
      if (entry !== undefined) entry.stream.receive(message);
      else if (reply !== undefined) {
        const text = `worker ${worker} has already closed the stream`;
        connection.send(
          reply,
          encodeMessage({ kind: "error", code: "Unavailable", message: text }),
        );
      }
    } else if (reply !== undefined && header.kind === "read") {
      start(reply, (stream) => serveRead(service, header, stream));
    } else if (reply !== undefined && header.kind === "open") {
      start(reply, async (stream) => {
        const { signal } = stream;
        const share = await connection.credit.open({
          waitMs: deadlineMs ?? 10_000,
          behind: header.chain.length,
          signal,
        });
        await serveWrite({ worker, service, client }, header, stream, share);
      });
    }
  };

  const unsubscribe = connection.subscribe(`${root}.>`, (received) => {
    try {
      onMessage(received);
    } catch (err) {
      logger.warn({ err, subject: received.subject }, "block message refused");
    }
  });
  const offBroken = connection.onBroken((error) => {
    for (const { stream } of [...streams.values()]) stream.abort(error);
  });
  return {
    close: async () => {
      unsubscribe();
      offBroken();
      const open = [...streams.values()];
      for (const { stream } of open) stream.abort(new Error("the worker is stopping"));
      await Promise.all(open.map(({ done }) => done));
      await client.close();
    },
  };
}
