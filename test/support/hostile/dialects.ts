/** What the documentation of S3, Google Cloud Storage and Azure Blob Storage allows a server. */
import { text } from "node:stream/consumers";
import { S3Client } from "@aws-sdk/client-s3";
import { testKeys } from "../servers/s3-server.ts";
import { slowDown, type TappedAnswer, type TappedRequest } from "../servers/s3-tap.ts";
import type { Dialect, Failure, Paging } from "./hostile-store.ts";

const queryOf = ({ query }: TappedRequest) => new URLSearchParams(query);
const success = (body: string): TappedAnswer => ({ status: 200, code: "", body });

/** These are rare, because a client pauses for up to half a second after each. */
function throttling(...answers: TappedAnswer[]): Failure {
  return {
    name: "throttling",
    oneIn: 60,
    answer: (random) => answers[random.below(answers.length)]!,
  };
}

const s3Throttling = throttling(slowDown, { status: 500, code: "InternalError" });
const s3Conflict = { status: 409, code: "ConditionalRequestConflict" };

/** Source: CopyObject and CompleteMultipartUpload, which send blanks while they work. */
const lateError: Failure = {
  name: "error in a 200",
  oneIn: 6,
  answer: (random) => {
    const code = random.below(2) === 0 ? "InternalError" : "SlowDown";
    const declaration = '<?xml version="1.0" encoding="UTF-8"?>';
    return success(
      `${declaration}\n   \n<Error><Code>${code}</Code><Message>Retry</Message></Error>`,
    );
  },
};

/** Source: DeleteObjects, which reports an error for each key. */
const failedKeys: Failure = {
  name: "error in a 200",
  oneIn: 3,
  answer: async (_random, body) => {
    const keys = (await text(body)).match(/<Key>.*?<\/Key>/gs) ?? [];
    const errors = keys.map((key) => `<Error>${key}<Code>InternalError</Code></Error>`);
    return success(`<DeleteResult>${errors.join("")}</DeleteResult>`);
  },
};

const s3Objects: Paging = {
  limit: "max-keys",
  tokens: {
    parameters: ["continuation-token", "start-after"],
    emptyPage: (token) =>
      success(`<ListBucketResult><KeyCount>0</KeyCount>${s3End(token)}</ListBucketResult>`),
    continued: (page, token) => page.replace(s3End(), s3End(token)),
  },
};

function s3End(token?: string): string {
  if (token === undefined) return "<IsTruncated>false</IsTruncated>";
  return `<IsTruncated>true</IsTruncated><NextContinuationToken>${token}</NextContinuationToken>`;
}

/** For a server that has the `testKeys`. */
export function s3Dialect(): Dialect {
  const credentials = { accessKeyId: testKeys.accessKey, secretAccessKey: testKeys.secretKey };
  const { signer } = new S3Client({ region: "us-east-1", credentials }).config;
  /** After a conflict, a multipart upload must be started again. */
  const conflictedUploads = new Set<string | null>();
  const isCompletion = (request: TappedRequest) =>
    request.method === "POST" && queryOf(request).has("uploadId");
  return {
    failuresOf(request) {
      const { method, headers, copiedFrom } = request;
      const conflict: Failure = {
        name: "conflict",
        oneIn: 8,
        answer: () => {
          conflictedUploads.add(queryOf(request).get("uploadId"));
          return s3Conflict;
        },
      };
      const isConditional = "if-match" in headers || "if-none-match" in headers;
      return [
        s3Throttling,
        ...(isConditional && method !== "GET" && method !== "HEAD" ? [conflict] : []),
        ...(copiedFrom !== undefined || isCompletion(request) ? [lateError] : []),
        ...(queryOf(request).has("delete") ? [failedKeys] : []),
      ];
    },
    lastingFailureOf: (request) =>
      isCompletion(request) && conflictedUploads.has(queryOf(request).get("uploadId"))
        ? s3Conflict
        : undefined,
    pagingOf(request) {
      const query = queryOf(request);
      if (request.method !== "GET") return undefined;
      if (query.has("list-type")) return s3Objects;
      if (query.has("versions")) return { limit: "max-keys" };
      return query.has("uploadId") ? { limit: "max-parts" } : undefined;
    },
    async sign({ method, headers }, { pathname: path, searchParams }) {
      const query = Object.fromEntries(searchParams);
      const own = { host: headers.host! };
      const request = { method, protocol: "http:", hostname: "", path, query, headers: own };
      return (await (await signer()).sign(request)).headers;
    },
  };
}

const json = (status: number, body: object): TappedAnswer => ({
  ...success(JSON.stringify(body)),
  status,
  headers: { "content-type": "application/json" },
});
const gcsThrottling = throttling(
  ...[408, 429, 500, 502, 503, 504].map((code) => json(code, { error: { code } })),
);

export const gcsDialect: Dialect = {
  failuresOf: () => [gcsThrottling],
  pagingOf(request) {
    if (request.method !== "GET" || !/\/b\/[^/]+\/o$/.test(request.path)) return undefined;
    return {
      // The emulator sends the prefixes of all later pages with each page.
      limit: queryOf(request).has("delimiter") ? undefined : "maxResults",
      tokens: {
        parameters: ["pageToken"],
        emptyPage: (nextPageToken) => json(200, { nextPageToken }),
        continued: (page, nextPageToken) =>
          JSON.stringify({ nextPageToken, ...(JSON.parse(page) as object) }),
      },
    };
  },
};

const azureFailure = (status: number, code: string): TappedAnswer => ({
  status,
  code,
  headers: { "x-ms-error-code": code },
});
const azureThrottling = throttling(
  azureFailure(503, "ServerBusy"),
  azureFailure(500, "OperationTimedOut"),
);
const azureBlobs: Paging = {
  limit: "maxresults",
  tokens: {
    parameters: ["marker"],
    emptyPage: (token = "") =>
      success(
        `<EnumerationResults><Blobs /><NextMarker>${token}</NextMarker></EnumerationResults>`,
      ),
    continued: (page, token) =>
      page.replace(
        /<NextMarker ?\/>|<NextMarker><\/NextMarker>/,
        `<NextMarker>${token}</NextMarker>`,
      ),
  },
};

/** For clients with a SAS, whose signature does not cover the query. */
export const azureDialect: Dialect = {
  // Azurite itself asks for the metadata of a copy's source, and does not retry.
  failuresOf: ({ method, query }) =>
    method === "GET" && query.includes("comp=metadata") ? [] : [azureThrottling],
  pagingOf: (request) => (queryOf(request).get("comp") === "list" ? azureBlobs : undefined),
};
