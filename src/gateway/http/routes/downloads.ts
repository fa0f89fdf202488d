/**
 * Routes that stream a file's content. All bytes of a response belong to the version that its ETag
 * names. If that version becomes unreadable, the connection ends short of `Content-Length`.
 */
import type { OutgoingHttpHeaders } from "node:http";
import { posix } from "node:path";
import { create as contentDisposition } from "content-disposition";
import type { FastifyReply } from "fastify";
import type { FileHandle } from "../../../client/file-system.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { Logger } from "../../../lib/logger.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import type { Gateway } from "../../context.ts";
import { sendRange } from "../../send-range.ts";
import type { Api } from "../api.ts";
import {
  isExpected,
  isUnmodified,
  lastModifiedOf,
  rangeOf,
  willReadOf,
  withEtag,
} from "../conditions.ts";
import { baseEtagOf } from "../../../api/files.ts";
import { fromApiPath } from "../../../api/paths.ts";
import { sendProblem } from "../problem.ts";
import { noContent } from "../../../api/schemas/common.ts";
import {
  downloadForm,
  fileBytes,
  readHeaders,
  type ReadQuery,
  readQuery,
} from "../../../api/schemas/files.ts";

/**
 * Downloads always use this content type, so that browsers never render or execute a user's file.
 */
const binaryType = "application/octet-stream";
const formType = "application/x-www-form-urlencoded";
const snapshotOptions = { read: true, write: false, snapshot: true, named: true };

const content = { [binaryType]: { schema: fileBytes } };
const common = {
  tags: ["files"],
  querystring: readQuery,
  response: {
    200: { description: "The whole file", content },
    206: { description: "The requested range", content },
    304: noContent.describe("Not modified"),
  },
};

export function downloadRoutes(api: Api, { logger }: Gateway): void {
  for (const [method, summary] of [
    ["GET", "Read a file, or one byte range of it"],
    ["HEAD", "Return the size and ETag of a file"],
  ] as const) {
    api.route({
      method,
      url: "/files/content",
      config: { asksMasters: true },
      schema: { ...common, operationId: "readFile", summary, headers: readHeaders },
      handler: ({ query }, reply) => download(reply, query, logger),
    });
  }

  api.addContentTypeParser(formType, { parseAs: "string" }, (_request, body, done) =>
    done(null, Object.fromEntries(new URLSearchParams(body.toString()))),
  );
  api.post("/files/download", {
    config: { tokenInForm: true },
    bodyLimit: 16 * 1024,
    schema: {
      ...common,
      operationId: "downloadFile",
      summary: "Download a file with an HTML form, which keeps the token out of the URL",
      security: [],
      consumes: [formType],
      body: downloadForm,
    },
    handler: ({ query }, reply) => download(reply, query, logger),
  });
}

async function download(reply: FastifyReply, query: ReadQuery, logger: Logger): Promise<void> {
  const { path, inode, baseEtag } = query;
  const { client } = reply.request;
  const lazy = reply.request.method === "HEAD";
  // Start again if the file is replaced before its first byte is read.
  for (const retry = new Retry(policies.costlyRace); !reply.sent;) {
    const file =
      inode === undefined
        ? await client.openSnapshot(fromApiPath(path), {
            lazy,
            willRead: willReadOf(reply.request),
          })
        : await client.inodes.open(inode as InodeId, snapshotOptions);
    try {
      if (baseEtag !== undefined && baseEtag !== baseEtagOf(file.status)) {
        const message = "Cannot read the file: it was overwritten or replaced";
        throw new WeirError("VersionConflict", message);
      }
      await respond(reply, file, posix.basename(path));
      return;
    } catch (error) {
      if (reply.raw.headersSent && !reply.raw.writableEnded) {
        logger.warn({ inode: file.status.inode, error: String(error) }, "download aborted");
        reply.raw.destroy();
      } else if (!hasCode(error, "Stale", "Lost", "NotFound") || !(await retry.again())) {
        throw error;
      }
    } finally {
      await file.close();
    }
  }
}

async function respond(reply: FastifyReply, file: FileHandle, name: string): Promise<void> {
  const { method, headers } = reply.request;
  const { size } = file;
  const status = withEtag(file.status);
  if (!isExpected(headers, status)) {
    throw new WeirError(
      "VersionConflict",
      "Cannot read the file: the If-Match or If-Unmodified-Since precondition failed",
    );
  }
  const validators = { etag: status.etag, "last-modified": lastModifiedOf(status) };
  if (isUnmodified(headers, status)) return reply.code(304).headers(validators).send();
  const range = method === "GET" ? rangeOf(headers, status) : undefined;
  if (range === "unsatisfiable") {
    const message = `Cannot read the range: the file has ${size} bytes`;
    reply.header("content-range", `bytes */${size}`);
    sendProblem(reply, new WeirError("InvalidArgument", message), 416);
    return reply;
  }
  const { offset, length } = range ?? { offset: 0, length: size };
  const head = {
    ...(reply.getHeaders() as OutgoingHttpHeaders),
    ...validators,
    ...(range && { "content-range": `bytes ${offset}-${offset + length - 1}/${size}` }),
    "accept-ranges": "bytes",
    "content-type": binaryType,
    "content-disposition": contentDisposition(name, { fallback: name.replace(/[^ -~]/g, "_") }),
    "content-length": length,
  };
  await sendRange(reply.raw, file, { offset, length: method === "HEAD" ? 0 : length }, () => {
    // An error response may already have been sent, if the masters lost their quorum meanwhile.
    if (reply.sent) return false;
    reply.hijack().raw.writeHead(range === undefined ? 200 : 206, head);
    return true;
  });
}
