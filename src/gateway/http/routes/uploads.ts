/** Routes that stream a request's body into a file. */
import { posix } from "node:path";
import type { FastifyRequest } from "fastify";
import { appendAt } from "../../../client/by-path/append-at.ts";
import { splitPath } from "../../../client/path-names.ts";
import { WeirError } from "../../../lib/errors.ts";
import { bodyOf } from "../../exchange.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { Api } from "../api.ts";
import { isExcluded, isExpected, withEtag } from "../conditions.ts";
import { etagOf, fileInfoOf, parseMode } from "../../../api/files.ts";
import { fromApiPath } from "../../../api/paths.ts";
import { noContent } from "../../../api/schemas/common.ts";
import {
  appendAtQuery,
  fileBytes,
  fileInfo,
  writeHeaders,
  writeQuery,
} from "../../../api/schemas/files.ts";

/** The largest append that is committed atomically. */
const atomicAppendBytes = 1024 * 1024;
const common = {
  tags: ["files"],
  consumes: ["application/octet-stream"],
  querystring: writeQuery,
  body: fileBytes,
};

export function uploadRoutes(api: Api): void {
  // Treat the body as raw file content, regardless of its Content-Type.
  api.addContentTypeParser("*", (_request, _body, done) => done(null));
  api.addHook("onRequest", ({ raw }, _reply, done) => {
    delete raw.headers["content-type"];
    done();
  });
  addReplace(api);
  addAppends(api);
}

function addReplace(api: Api): void {
  api.put("/files/content", {
    schema: {
      ...common,
      operationId: "writeFile",
      summary: "Create or replace a file atomically",
      headers: writeHeaders,
      response: { 200: fileInfo, 201: fileInfo },
    },
    handler: async (request, reply) => {
      const { client, query, raw } = request;
      const { headers } = raw;
      const isConditional = Object.keys(writeHeaders.shape).some((name) => name in headers);
      const path = await prepare(request, query);
      const { status, isNew } = await client.replaceFile(path, bodyOf(raw), {
        ...query,
        mode: parseMode(query.mode),
        precondition: isConditional
          ? (file) => {
              const current = file && withEtag(file);
              return isExpected(headers, current) && !isExcluded(headers, current);
            }
          : undefined,
      });
      reply.code(isNew ? 201 : 200).header("etag", etagOf(status));
      return fileInfoOf(query.path, status);
    },
  });
}

function addAppends(api: Api): void {
  api.post("/files/append", {
    schema: {
      ...common,
      operationId: "appendToFile",
      summary: "Append to a file, creating it if necessary",
      response: { 200: fileInfo },
    },
    handler: async (request) => {
      const { client, query, raw } = request;
      const path = await prepare(request, query);
      const options = { ...query, mode: parseMode(query.mode), append: true, durable: true };
      const chunks = coalesced(bodyOf(raw));
      // Wait for the first data before opening the file. This shortens the time in which another
      // client could replace the file and make the append fail.
      const status = await client
        .writeFile(path, await prefetched(chunks), options)
        .finally(() => chunks.return(undefined));
      if (status.nlink === 0) {
        const message = `Cannot append to "${path}": it was replaced or deleted meanwhile`;
        throw new WeirError("VersionConflict", message, { outcome: "unknown" });
      }
      return fileInfoOf(query.path, status);
    },
  });

  api.post("/files/append-at", {
    schema: {
      ...common,
      operationId: "appendAtOffset",
      summary: "Append to a file of a known size, in a way that is safe to repeat",
      querystring: appendAtQuery,
      response: { 204: noContent },
    },
    handler: async ({ client, query, raw }, reply) => {
      const options = { ...query, inode: query.inode as InodeId };
      await appendAt(client.inodes, coalesced(bodyOf(raw)), options);
      return reply.code(204).send(null);
    },
  });
}

/**
 * Validates an upload request, creates parent directories if asked to, and returns the Weir path.
 */
async function prepare(
  { client, headers }: Pick<FastifyRequest, "client" | "headers">,
  query: { readonly path: string; readonly parents: boolean },
): Promise<string> {
  const path = fromApiPath(query.path);
  // Reject Content-Range: ignoring it would replace the file with a fragment (RFC 9110, 14.5).
  if (headers["content-range"] !== undefined) {
    throw new WeirError("InvalidArgument", `Cannot write "${path}": Content-Range is unsupported`);
  }
  if (query.parents && splitPath(path).length > 1) {
    await client.mkdir(posix.dirname(path), { parents: true });
  }
  return path;
}

/** Waits until `source` produces its first item, then returns a generator of all its items. */
async function prefetched<T>(source: AsyncGenerator<T>): Promise<AsyncGenerator<T>> {
  const first = await source.next();
  return (async function* () {
    if (first.done !== true) yield first.value;
    yield* source;
  })();
}

/**
 * Joins the body's chunks, so that a small append is a single write and cannot interleave with a
 * concurrent append.
 */
async function* coalesced(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of source) {
    chunks.push(chunk);
    size += chunk.length;
    if (size < atomicAppendBytes) continue;
    yield Buffer.concat(chunks.splice(0));
    size = 0;
  }
  if (size > 0) yield Buffer.concat(chunks);
}
