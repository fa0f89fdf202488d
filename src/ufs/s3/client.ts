/** The client of a store from the options of its mount. */
import type { S3Client, S3ClientConfig } from "@aws-sdk/client-s3";
import { WeirError } from "../../lib/errors.ts";
import { authoritiesOf } from "../http/ca-certificates.ts";
import { bulkAgent, secureBulkAgent } from "../http/bulk-agents.ts";
import { Retries } from "../retries.ts";
import {
  encryptObjects,
  payForRequests,
  recognizeMissingKeys,
  reloadRejectedCredentials,
  sendMetadataAsUtf8,
} from "./middleware.ts";
import { type BucketOptions, bucketOptionsOf } from "./options.ts";

/** The client library, which takes a second to load: only a process that opens a bucket does. */
export type Sdk = typeof import("@aws-sdk/client-s3");

/**
 * The library warns on standard error, with its first client in a process, of versions of Node that releases to come
 * will not run on. Ours is of a fixed version, so operators could only wonder. Its own switch is on while `make` runs:
 * what else is in this process, or is started by it, sees the environment as it was.
 */
function withoutVersionWarning<T>(make: () => T): T {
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
/** Silence on a connection after which a request is given up. */
const silenceTimeoutMs = 30_000;

/** @throws WeirError `InvalidArgument` for options that make no sense */
export async function clientOf(
  sdk: Sdk,
  options: Readonly<Record<string, string>>,
  uri: string,
  bucketOptions = bucketOptionsOf(options, uri),
): Promise<S3Client> {
  const { endpoint, region, accessKey, secretKey, sessionToken, pathStyle, caFile } = options;
  const refuse = (why: string) => new WeirError("InvalidArgument", `Cannot use ${uri}: ${why}`);
  if ((accessKey === undefined) !== (secretKey === undefined)) {
    throw refuse("one of accessKey and secretKey is missing, wanted both or none");
  }
  if (pathStyle !== undefined && pathStyle !== "true" && pathStyle !== "false") {
    throw refuse(`pathStyle is "${pathStyle}", wanted true or false`);
  }
  if (endpoint !== undefined && !/^https?:\/\/[^/?#@]+\/?$/.test(endpoint)) {
    throw refuse('the endpoint is no address such as "http://127.0.0.1:7480"');
  }
  const ca = await authoritiesOf(caFile, refuse);
  const agent = { keepAlive: true, maxSockets: 64 };
  const config: S3ClientConfig = {
    // The default for stores that know no regions.
    region: region ?? "us-east-1",
    ...(endpoint === undefined ? {} : { endpoint }),
    forcePathStyle: pathStyle === undefined ? endpoint !== undefined : pathStyle === "true",
    ...(accessKey === undefined
      ? {}
      : {
          credentials: {
            accessKeyId: accessKey,
            secretAccessKey: secretKey!,
            ...(sessionToken === undefined ? {} : { sessionToken }),
          },
        }),
    ...credentialSourceOf(options["profile"], bucketOptions),
    retryStrategy: new Retries(),
    // Checksums beyond what the protocol asks for are unknown to many stores.
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
    requestHandler: {
      connectionTimeout: connectionTimeoutMs,
      socketTimeout: silenceTimeoutMs,
      httpAgent: bulkAgent(agent),
      httpsAgent: secureBulkAgent(ca === undefined ? agent : { ...agent, ca }),
    },
  };
  const client = withoutVersionWarning(() => new sdk.S3Client(config));
  // The first middleware of a step is the outermost.
  reloadRejectedCredentials(client);
  recognizeMissingKeys(sdk, client);
  learnRegion(client);
  sendMetadataAsUtf8(client);
  if (bucketOptions.sse !== undefined) encryptObjects(client, bucketOptions);
  if (bucketOptions.requesterPays) payForRequests(client);
  return client;
}

/** The client passes its configuration on to the SDK's default chain of credential providers. */
function credentialSourceOf(
  profile: string | undefined,
  { anonymous }: BucketOptions,
): S3ClientConfig & { readonly ignoreCache?: boolean } {
  // Without `ignoreCache` the SDK reads ~/.aws only once in the life of the process.
  if (!anonymous) return { ignoreCache: true, ...(profile === undefined ? {} : { profile }) };
  return {
    credentials: { accessKeyId: "", secretAccessKey: "" },
    signer: { sign: (request) => Promise.resolve({ ...request, headers: { ...request.headers } }) },
  };
}

/**
 * A bucket of another region than the client was told says so once. (The library's own way, `followRegionRedirects`, forgets
 * it with each request, and does not know the answer that says so by the signature.)
 */
function learnRegion(client: S3Client): void {
  client.middlewareStack.add(
    (next) => async (args) => {
      const askedIn = await client.config.region();
      try {
        return await next(args);
      } catch (thrown) {
        const region = regionIn(thrown);
        if (region === undefined || region === askedIn) throw thrown;
        client.config.region = () => Promise.resolve(region);
        return next(args);
      }
    },
    { step: "initialize", name: "learnRegion" },
  );
}

/** The region that a refusal names as the right one. */
function regionIn(thrown: unknown): string | undefined {
  const { Region, $metadata, $response } = thrown as {
    readonly Region?: unknown;
    readonly $metadata?: { readonly httpStatusCode?: number };
    readonly $response?: { readonly headers?: Readonly<Record<string, string>> };
  };
  const status = $metadata?.httpStatusCode;
  if (status !== 301 && status !== 307 && status !== 400) return undefined;
  return (
    $response?.headers?.["x-amz-bucket-region"] ?? (typeof Region === "string" ? Region : undefined)
  );
}
