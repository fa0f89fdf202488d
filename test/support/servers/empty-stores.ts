/** Answers as an empty store of every kind, for tests of the connection rather than the protocol. */
import type { IncomingMessage, ServerResponse } from "node:http";

type Mount = [uri: string, options: Record<string, string>];

/** The mounts of each kind for a server's origin. */
export const emptyStores = {
  s3: (endpoint) => ["s3://bucket", { endpoint, accessKey: "a", secretKey: "b" }],
  azure: (endpoint) => [
    "az://bucket",
    { endpoint: `${endpoint}/weir`, account: "weir", accountKey: "YQ==" },
  ],
  gcs: (endpoint) => ["gs://bucket", { endpoint, anonymous: "true" }],
  web: (origin) => [`${origin}/web`, {}],
  webhdfs: (origin) => [origin.replace(/^http(s?)/, "$1webhdfs"), {}],
} satisfies Record<string, (origin: string) => Mount>;

const hdfs = {
  FileStatus: { type: "DIRECTORY", permission: "755", owner: "root", group: "root" },
  DirectoryListing: { partialListing: { FileStatuses: { FileStatus: [] } }, remainingEntries: 0 },
};
const answers = [
  [/list-type/, "application/xml", "<ListBucketResult></ListBucketResult>"],
  [/comp=list/, "application/xml", "<EnumerationResults><Blobs/></EnumerationResults>"],
  [/^\/web\//, "text/html", "<html><title>Index of /web</title></html>"],
  [/^\/webhdfs/, "application/json", JSON.stringify(hdfs)],
  [/./, "application/json", "{}"],
] as const;

export function answerAsEmptyStore({ url }: IncomingMessage, response: ServerResponse): void {
  const [, type, body] = answers.find(([pattern]) => pattern.test(url!))!;
  response.writeHead(200, { "content-type": type, "content-length": body.length }).end(body);
}
