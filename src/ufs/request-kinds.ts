/** Tells the kind of each request to a UFS, roughly as the clouds' price lists do. */
import { intercept, type UfsCall } from "./interceptor.ts";
import type { GuardedUfs } from "./resilience/guarded.ts";

/** `put` includes copies, the parts of uploads and all other changes. */
export type RequestKind = "get" | "head" | "list" | "put" | "delete";
export type OnRequest = (kind: RequestKind) => void;

/** The query parameters of listings in S3, Azure, Google Cloud Storage, WebHDFS and the Hub. */
const listing =
  /(?:^|&)(?:list-type|prefix|delimiter|versions|uploads|uploadId|maxResults|recursive|comp=list|op=LISTSTATUS\w*)(?:[=&]|$)/;
const lookup = /(?:^|&)op=GET/;
const batchDelete = /(?:^|&)(?:delete|comp=batch)(?:[=&]|$)/;

/** `query` is without its question mark. */
export function kindOfRequest(method: string, query: string): RequestKind {
  if (method === "HEAD") return "head";
  if (method === "GET") return listing.test(query) ? "list" : lookup.test(query) ? "head" : "get";
  return method === "DELETE" || batchDelete.test(query) ? "delete" : "put";
}

/** A local UFS has no requests, so each call stands for one. */
export function countedView(ufs: GuardedUfs, onRequest: OnRequest): GuardedUfs {
  return {
    ...ufs,
    ...intercept(ufs, (call) => {
      onRequest(kindOfCall(call));
      return call.run(ufs);
    }),
    read(path, options) {
      onRequest("get");
      return ufs.read(path, options);
    },
  };
}

function kindOfCall({ name, traits }: UfsCall): RequestKind {
  if (traits.verb === "list" || name === "sweep") return "list";
  if (traits.kind === "lookup" || traits.verb === "stat") return "head";
  return traits.verb.startsWith("delete") ? "delete" : "put";
}
