/**
 * The block protocol server. A worker receives all streams on one NATS subscription and tells them
 * apart by the connection and stream ids in the subject.
 */
import type { Msg } from "nats";
import { toWeirError, WeirError } from "../lib/errors.ts";
import { FairQueue, Overloaded, transferCost } from "../lib/fair-queue.ts";
import type { WorkerId } from "../lib/ids.ts";
import { memoryFor } from "../lib/memory/limit.ts";
import type { Logger } from "../lib/logger.ts";
import type { BlockToken } from "../security/block-tokens.ts";
import { createBlockClient } from "./client.ts";
import type { BlockConnection } from "./nats-connection/connection.ts";
import type { ConnectionPool } from "./nats-connection/pool.ts";
import type { CreditPool, CreditShare } from "./flow-control/credit.ts";
import {
  decodeMessage,
  encodeMessage,
  inboxRoot,
  type OpenHeader,
  type ReadHeader,
  streamOfInbox,
  workerSubject,
} from "./messages.ts";
import { ReadServer } from "./read/serve-read.ts";
import { rangesOf } from "./read/wire-tokens.ts";
import { Lanes } from "./write/lanes.ts";
import { serveWrite } from "./write/serve-write.ts";
import { type SendingThreads, ServerStream } from "./server-stream.ts";
import { type BlockService, type BlockUser, type Turn, unknownUser } from "./types.ts";
import { UserStreams } from "./flow-control/user-streams.ts";
import { PutServer } from "./write/put.ts";

/** A write stream that has not been opened yet. */
export interface LargeWrite
  extends Pick<ServeBlocksOptions, "clusterName" | "worker" | "attemptTimeoutMs"> {
  readonly service: Pick<BlockService, "openBlockFile">;
  readonly header: OpenHeader;
  readonly stream: ServerStream;
  readonly turn: Turn;
  /** Returns whether the worker has several users at present. */
  readonly isShared: () => boolean;
}

/** A worker's data threads. */
export interface ServerThreads extends SendingThreads {
  /** The total time for which they have been moving data. */
  readonly busyMs: number;
  /**
   * Runs `serveWrite` on a thread. Returns false if none can take the stream.
   * @throws WeirError `Unavailable` if the thread dies
   */
  write(write: LargeWrite): Promise<boolean>;
}

export interface ServeBlocksOptions {
  readonly clusterName: string;
  readonly worker: WorkerId;
  readonly service: BlockService;
  /** Connects to the next worker of a replication chain. */
  readonly peers: ConnectionPool;
  readonly threads?: ServerThreads | undefined;
  readonly logger: Logger;
  /** Returns the user of a request, or undefined if it never waits and no limits apply. */
  readonly userOf?: (token: BlockToken | undefined) => BlockUser | undefined;
  /** Called when a request is refused because there are too many. */
  readonly onRefused?: () => void;
  /** How long a replicated write waits for the next worker to respond. Default: 10 s. */
  readonly deadlineMs?: number | undefined;
  /** Timeout for one disk or UFS operation. Default: 5 min. */
  readonly attemptTimeoutMs?: number | undefined;
}

/** Maximum number of workers that a write is forwarded to: eight replicas, minus this one. */
const maxDownstream = 7;

/**
 * Matches the end of a stream's NATS subject. The ids are limited in length because the reply
 * subject repeats them, and NATS disconnects a worker that publishes to an overlong subject.
 */
const streamSubject = /^\.(read|open|put|flow)\.([\w-]{1,32}\.\d{1,16})$/;

/** Serves a worker's reads and writes until closed, across NATS reconnects. */
export function serveBlocks(
  connection: BlockConnection,
  options: ServeBlocksOptions,
): { close(): Promise<void> } {
  const { worker, service, threads, deadlineMs, attemptTimeoutMs, logger } = options;
  const users = new UserStreams();
  // The NATS server, which all users share too, works longer on each chunk than the worker does.
  const queue = new FairQueue({
    pauseFactor: 4,
    busyMs: () => performance.eventLoopUtilization().active + (threads?.busyMs ?? 0),
  });
  const isShared = () => queue.isShared;
  const puts = new PutServer(service, options.onRefused);
  const lanes = new Lanes(service);
  const root = workerSubject(options.clusterName, worker);
  const client = createBlockClient(options.peers, options);
  const streams = new Map<string, { stream: ServerStream; done: Promise<void> }>();

  const readBufferBytes = memoryFor("reads");
  const fairBytes = () => 2 ** Math.floor(Math.log2(readBufferBytes / streams.size));

  const reads = new ReadServer({ service, fairBytes, isShared, threads });

  const turnOf = (user: BlockUser | undefined): Turn =>
    user === undefined
      ? () => () => undefined
      : (bytes) => queue.enter(user.name, transferCost(bytes));
  const limitedName = (user: BlockUser | undefined) =>
    user?.isTrusted === false ? user.name : undefined;

  const write = async (
    header: OpenHeader,
    stream: ServerStream,
    user: BlockUser | undefined,
    slots?: CreditPool,
  ) => {
    const behind = header.chain.length;
    if (behind > maxDownstream) {
      const reason = `expected at most ${maxDownstream + 1}`;
      throw new WeirError("InvalidArgument", `Cannot write ${behind + 1} replicas: ${reason}`);
    }
    const wait = { waitMs: deadlineMs ?? 10_000, behind, signal: stream.signal };
    const slot = await slots?.open(wait);
    let share: CreditShare | undefined;
    try {
      share = await connection.credit.open(wait);
      const server = { worker, service: lanes.serviceFor(header, user), turn: turnOf(user) };
      const large = { ...options, ...server, header, stream, isShared };
      if (header.isLarge && (await threads?.write(large))) return;
      // The writer does without the lane, whose data would otherwise move to the main thread.
      if (header.lane?.joins === true && (threads?.maxThreads ?? 0) > 0)
        throw new WeirError("Busy", "Cannot add a stream to a write: the data threads are busy");
      await serveWrite({ ...server, client }, header, stream, share);
    } finally {
      share?.close();
      slot?.close();
    }
  };

  /** A forged token among real ones must not give a user the share of `unknownUser` as well. */
  const userOf = (requests: readonly { readonly token?: BlockToken | undefined }[]) => {
    const all = requests.map(({ token }) => options.userOf?.(token));
    return all.find((user) => user !== unknownUser) ?? all[0];
  };

  const start = (inbox: string, header: ReadHeader | OpenHeader): void => {
    const key = streamOfInbox(inbox);
    if (streams.has(key)) return;
    const ranges = header.kind === "read" ? rangesOf(header) : [];
    const user = userOf(header.kind === "read" ? ranges : [header]);
    const turn = turnOf(user);
    const stream = new ServerStream(connection, inbox, () => streams.delete(key), attemptTimeoutMs);
    // Register the stream first, so that follow-up messages find it.
    const entry = { stream, done: Promise.resolve() };
    streams.set(key, entry);
    const name = limitedName(user);
    const run = (slots?: CreditPool) =>
      header.kind === "read"
        ? reads.serve({ ranges, credit: header.credit, stream, turn, user: name })
        : write(header, stream, user, slots);
    entry.done = (name === undefined ? run() : users.run(name, run)).catch((error: unknown) => {
      if (error instanceof Overloaded) options.onRefused?.();
      stream.fail(toWeirError(error, "Cannot serve a block stream"));
    });
  };

  const onMessage = (received: Msg): void => {
    const [, action, key] = streamSubject.exec(received.subject.slice(root.length)) ?? [];
    if (key === undefined) return;
    // Never respond to the message's own reply subject, which the sender could forge. Derive the
    // sender's inbox from the request's subject. An empty reply subject means "do not respond".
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
    } else if (reply !== undefined && header.kind === "put") {
      const user = options.userOf?.(header.token);
      puts
        .serve(header, message.payload, limitedName(user), turnOf(user))
        .then((response) => connection.send(reply, encodeMessage(response)))
        .catch((err: unknown) => logger.warn({ err }, "cannot answer a small write"));
    } else if (reply !== undefined && (header.kind === "read" || header.kind === "open")) {
      start(reply, header);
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
      await puts.close();
      await client.close();
    },
  };
}
