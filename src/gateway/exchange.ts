/** The handling of one HTTP request that the REST API and the S3 API share. */
import type { IncomingMessage, ServerResponse } from "node:http";
import { WeirError } from "../lib/errors.ts";
import { chunkTurn } from "./admission.ts";
import type { QuorumWatch } from "./quorum-watch.ts";

/** Yields the body, and throws if the connection ends before the body does. */
export async function* bodyOf(request: IncomingMessage): AsyncGenerator<Buffer> {
  try {
    const chunks: AsyncIterable<Buffer> = request.iterator({ destroyOnReturn: false });
    for await (const chunk of chunks) {
      const leave = await chunkTurn(request, chunk.length);
      try {
        yield chunk;
      } finally {
        leave();
      }
    }
  } catch (cause) {
    throw new WeirError("Cancelled", "Cannot read the body: the connection ended", { cause });
  } finally {
    // Drain the body after a failed write. Many HTTP clients read the response only after they have
    // sent the whole request.
    request.resume();
  }
}

/**
 * On an idle timeout, disconnects only if the HTTP client has stopped sending or receiving. Keeps
 * the connection if it is merely waiting for a slow handler.
 */
export function disconnectIfStalled(response: ServerResponse): void {
  response.on("timeout", () => {
    if (!response.req.complete || response.writableLength > 0) response.destroy();
  });
}

/**
 * Settles like `work`, but fails an unanswered read as soon as the masters lose their quorum. Keeps
 * waiting for a write, because it may still be committed.
 */
export function unlessQuorumLost<T>(
  quorum: QuorumWatch,
  response: ServerResponse,
  work: Promise<T>,
): Promise<T> {
  const { method } = response.req;
  if (method !== "GET" && method !== "HEAD") return work;
  return quorum.unlessLost(work).catch((error: unknown) => {
    if (response.headersSent) return work;
    throw error;
  });
}

/**
 * Writes `chunk` and resolves when its buffer may be reused. Also resolves if the socket closes,
 * because Node then never calls the write callback.
 */
export function write(response: ServerResponse, chunk: Uint8Array): Promise<void> {
  const { socket } = response.req;
  return new Promise((resolve) => {
    const done = () => {
      socket.off("close", done);
      resolve();
    };
    socket.on("close", done);
    response.write(chunk, done);
  });
}
