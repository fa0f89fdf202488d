/** Creates an S3 client from mount options. */
import http from "node:http";
import type { S3Client, S3ClientConfig } from "@aws-sdk/client-s3";
import { withProxy } from "../../lib/proxy/agents.ts";
import { proxyTimeoutMs } from "../../lib/proxy/connection.ts";
import { proxyChooserOf } from "../../lib/proxy/settings.ts";
import { loadCaCertificates } from "../http/ca-certificates.ts";
import { bulkAgent, maxSockets, secureBulkAgent } from "../http/bulk-agents.ts";
import { Retries } from "../resilience/retries.ts";
import { sendMd5OnDemand } from "./content-md5.ts";
import {
  encryptObjects,
  encryptPartsOnDemand,
  omitExpectForProxy,
  payForRequests,
  recognizeMissingKeys,
  reloadRejectedCredentials,
  hashBodiesInSteps,
  sendExpiresAsText,
  sendMetadataAsUtf8,
  type Sdk,
} from "./middleware.ts";
import { type BucketOptions, bucketOptionsOf } from "./options.ts";
import { httpStatusOf, mountRefusal } from "../errors.ts";

/**
 * Suppresses the SDK's warning that future releases will drop this Node version, which is
 * irrelevant to a pinned SDK. The environment is restored after `make` returns.
 */
export function withoutVersionWarning<T>(make: () => T): T {
  const { env } = process;
  const before = env.AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED;
  env.AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED = before ?? "true";
  try {
    return make();
  } finally {
    if (before === undefined) delete env.AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED;
  }
}

const connectionTimeoutMs = 5000;
/** A request is aborted after its connection has been idle for this long. */
const idleTimeoutMs = 30_000;

/** Creates the client. @throws WeirError `InvalidArgument` for invalid options */
export async function clientOf(
  sdk: Sdk,
  options: Readonly<Record<string, string>>,
  uri: string,
  bucketOptions = bucketOptionsOf(options, uri),
): Promise<S3Client> {
  const { endpoint, region, accessKey, secretKey, pathStyle, caFile } = options;
  const refuse = mountRefusal(uri);
  if ((accessKey === undefined) !== (secretKey === undefined)) {
    throw refuse("one of accessKey and secretKey is missing, expected both or none");
  }
  if (pathStyle !== undefined && pathStyle !== "true" && pathStyle !== "false") {
    throw refuse(`pathStyle is "${pathStyle}", expected true or false`);
  }
  if (endpoint !== undefined && !/^https?:\/\/[^/?#@]+\/?$/.test(endpoint)) {
    throw refuse('the endpoint is not a URL such as "http://127.0.0.1:7480"');
  }
  const ca = await loadCaCertificates(caFile, refuse);
  const config: S3ClientConfig = {
    // The SDK requires a region. S3-compatible servers that have none accept "us-east-1".
    region: region ?? "us-east-1",
    ...(endpoint === undefined ? {} : { endpoint }),
    forcePathStyle: pathStyle === undefined ? endpoint !== undefined : pathStyle === "true",
    ...credentialsOf(options, bucketOptions),
    retryStrategy: new Retries(),
    // Use checksums only where the API requires them, because many S3-compatible servers do not
    // support the optional ones.
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
    ...connectionsOf(ca),
  };
  const client = withoutVersionWarning(() => new sdk.S3Client(config));
  // Order matters: middleware that is added first wraps middleware that is added later.
  reloadRejectedCredentials(client);
  recognizeMissingKeys(sdk, client);
  learnRegion(client);
  sendMetadataAsUtf8(client);
  sendExpiresAsText(client);
  sendMd5OnDemand(client);
  hashBodiesInSteps(client);
  omitExpectForProxy(client);
  if (bucketOptions.sse !== undefined) {
    encryptObjects(client, bucketOptions);
    encryptPartsOnDemand(client, bucketOptions);
  }
  if (bucketOptions.requesterPays) payForRequests(client);
  return client;
}

/** Returns the client settings for its connections and those of its credential providers. */
export function connectionsOf(ca: string[] | undefined) {
  const hasProxy = proxyChooserOf() !== undefined;
  // The SDK reads instance metadata with the global agent, which NODE_USE_ENV_PROXY would divert.
  if (hasProxy) http.globalAgent = new http.Agent();
  const pool = { keepAlive: true, maxSockets };
  const requestHandler = {
    connectionTimeout: connectionTimeoutMs + (hasProxy ? proxyTimeoutMs : 0),
    socketTimeout: idleTimeoutMs,
    httpAgent: withProxy(bulkAgent(pool), ca),
    httpsAgent: withProxy(secureBulkAgent({ ...pool, ca }), ca),
  };
  // The providers for single sign-on do not inherit the client's handler.
  return { requestHandler, clientConfig: { requestHandler } };
}

/** Returns the client settings for a key, anonymous access or the SDK's default credential chain. */
export function credentialsOf(
  { accessKey, secretKey, sessionToken, profile }: Readonly<Record<string, string>>,
  { anonymous }: BucketOptions,
): Pick<S3ClientConfig, "credentials" | "signer" | "profile"> & { readonly ignoreCache?: boolean } {
  if (accessKey !== undefined) {
    const key = { accessKeyId: accessKey, secretAccessKey: secretKey! };
    return { credentials: sessionToken === undefined ? key : { ...key, sessionToken } };
  }
  // `ignoreCache` lets a reload pick up rotated credentials. Without it, the SDK reads ~/.aws only
  // once in the life of the process.
  if (!anonymous) return { ignoreCache: true, ...(profile === undefined ? {} : { profile }) };
  return {
    credentials: { accessKeyId: "", secretAccessKey: "" },
    signer: { sign: (request) => Promise.resolve({ ...request, headers: { ...request.headers } }) },
  };
}

/**
 * Switches the client to the bucket's region when an error names it. The SDK's
 * `followRegionRedirects` forgets the region after each request and ignores signature errors.
 */
function learnRegion(client: S3Client): void {
  client.middlewareStack.add(
    (next) => async (args) => {
      const usedRegion = await client.config.region();
      try {
        return await next(args);
      } catch (thrown) {
        const region = regionIn(thrown);
        if (region === undefined || region === usedRegion) throw thrown;
        client.config.region = () => Promise.resolve(region);
        return next(args);
      }
    },
    { step: "initialize", name: "learnRegion" },
  );
}

/** Returns the bucket's region if the error response names it. */
function regionIn(thrown: unknown): string | undefined {
  const { Region, $response } = thrown as {
    readonly Region?: unknown;
    readonly $response?: { readonly headers?: Readonly<Record<string, string>> };
  };
  const status = httpStatusOf(thrown);
  if (status !== 301 && status !== 307 && status !== 400) return undefined;
  return (
    $response?.headers?.["x-amz-bucket-region"] ?? (typeof Region === "string" ? Region : undefined)
  );
}
