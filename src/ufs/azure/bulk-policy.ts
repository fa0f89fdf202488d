/** Takes the requests that carry file data out of the SDK's pipeline, once it has signed them. */
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import type { PipelinePolicy } from "@azure/core-rest-pipeline";
import type { BulkBody } from "../transfers/bulk-body.ts";
import type { BulkClient } from "../transfers/bulk-client.ts";
import { isForThread } from "../transfers/movers.ts";

/** By the signal of an attempt, which is all that reaches a policy from the caller. */
const downloads = new WeakMap<object, (body: BulkBody) => void>();

/** Hands the content of a successful download to `take`. The SDK would read it through a stream of its own. */
export function downloadInBulk(attempt: AbortSignal, take: (body: BulkBody) => void): void {
  downloads.set(attempt, take);
}

/** @param onRequest Called for each request. Its result gets the headers of the response. */
export async function bulkPolicy(
  bulk: BulkClient,
  onRequest: (
    method: string,
    query: string,
  ) => ((headers: Record<string, string>) => void) | undefined,
): Promise<PipelinePolicy> {
  const { createHttpHeaders } = await import("@azure/core-rest-pipeline");
  return {
    name: "bulkPolicy",
    async sendRequest(request, next) {
      const { method, url, body: content, abortSignal } = request;
      const take = abortSignal && downloads.get(abortSignal);
      if (take === undefined && !isForThread(content)) return next(request);
      const { origin, pathname, search } = new URL(url);
      const sent = { method, origin, path: pathname + search, headers: request.headers.toJSON() };
      const onResponse = onRequest(method, search.slice(1));
      const { statusCode, headers, body } = await bulk.send(
        { ...sent, body: isForThread(content) ? [content] : [] },
        abortSignal as AbortSignal | undefined,
      );
      onResponse?.(headers);
      const response = { request, status: statusCode, headers: createHttpHeaders(headers) };
      if (take === undefined || statusCode >= 300)
        return { ...response, bodyAsText: (await buffer(body)).toString() };
      take(body);
      return { ...response, readableStreamBody: new Readable({ read: () => undefined }) };
    },
  };
}
