/** Routes that read or prefetch many files with one request, and report errors per file. */
import type { OutgoingHttpHeaders } from "node:http";
import type { FastifyReply } from "fastify";
import { fromApiPath, toApiMessage } from "../../../api/paths.ts";
import * as schemas from "../../../api/schemas/batches.ts";
import { fileBytes } from "../../../api/schemas/files.ts";
import { type Chunk, defaultAheadBytes } from "../../../client/batch/read-files.ts";
import type { Logger } from "../../../lib/logger.ts";
import { chunkTurn } from "../../admission.ts";
import type { Gateway } from "../../context.ts";
import { write } from "../../exchange.ts";
import type { Api } from "../api.ts";
import { problemOf } from "../problem.ts";
import { describeIn } from "./describe.ts";
import { atPath } from "../../../lib/error-paths.ts";

const describe = describeIn("files");
const framesType = "application/vnd.weir.frames";
const frameKind = { last: 0, more: 1, error: 2 };
/** Memory for reading ahead. A response takes a quarter of what is free, but at least the minimum. */
const aheadBytes = { all: 4 * defaultAheadBytes, min: 512 * 1024 };

export function batchRoutes(api: Api, { logger }: Gateway): void {
  let freeBytes = aheadBytes.all;

  api.post("/files/read", {
    config: { asksMasters: true },
    ...describe("readFiles", "Read many files or byte ranges, with an error per file", {
      body: schemas.readRequest,
      response: {
        200: { description: schemas.framesText, content: { [framesType]: { schema: fileBytes } } },
      },
    }),
    handler: async ({ client, body: { files } }, reply) => {
      // With a start, a whole file shares its version with the other ranges of its path.
      const ranges = files.map((file) => ({ start: 0, ...file, path: fromApiPath(file.path) }));
      const share = Math.max(aheadBytes.min, Math.floor(freeBytes / 4));
      freeBytes -= share;
      await sendFrames(reply, client.readFiles(ranges, share), logger).finally(
        () => (freeBytes += share),
      );
    },
  });

  api.post("/files/prefetch", {
    config: { asksMasters: true },
    ...describe("prefetchFiles", "Fetch files from the UFS that will be read soon", {
      body: schemas.prefetchRequest,
      response: { 200: schemas.prefetchResult },
    }),
    handler: async ({ client, body: { paths }, socket }) => {
      const errors = [];
      let index = 0;
      for await (const { path, error } of client.cacheFiles(paths.map(fromApiPath), "hint")) {
        if (socket.destroyed) break;
        if (error)
          errors.push({ index, code: error.code, detail: toApiMessage(error.message, path) });
        index++;
      }
      return { errors };
    },
  });
}

async function sendFrames(reply: FastifyReply, chunks: AsyncGenerator<Chunk>, logger: Logger) {
  // Wait for the first chunk, so that a failure of the whole request still gets an error status.
  let next = await chunks.next();
  try {
    const head = { ...(reply.getHeaders() as OutgoingHttpHeaders), "content-type": framesType };
    const response = reply.hijack().raw.writeHead(200, head);
    for (; next.done !== true; next = await chunks.next()) {
      const { header, payload } = frameOf(next.value);
      (await chunkTurn(response.req, header.length + payload.length))();
      // Watch the socket: a response that is queued behind another never learns that it closed.
      if (response.req.socket.destroyed) return;
      response.write(header);
      const hasRoom = response.writableLength + payload.length < response.writableHighWaterMark;
      if (hasRoom) response.write(payload);
      else await write(response, payload);
    }
    response.end();
  } catch (error) {
    logger.debug({ error: String(error) }, "batch read aborted");
    reply.raw.destroy();
  } finally {
    await chunks.return(undefined);
  }
}

function frameOf(chunk: Chunk): { header: Buffer; payload: Uint8Array } {
  const [kind, payload] =
    chunk.error === undefined
      ? [chunk.isLast ? frameKind.last : frameKind.more, chunk.bytes]
      : [frameKind.error, Buffer.from(JSON.stringify(problemOf(atPath(chunk.error, chunk.path))))];
  const header = Buffer.allocUnsafe(5);
  header.writeUInt32BE(payload.length, header.writeUInt8(kind));
  return { header, payload };
}
