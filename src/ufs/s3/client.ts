/** Creates an S3 client from mount options. */
import type { S3Client, S3ClientConfig } from "@aws-sdk/client-s3";
import { loadCaCertificates } from "../http/ca-certificates.ts";
import { Retries } from "../resilience/retries.ts";
import { repeatConflictingRequests } from "./conflicts.ts";
import { bulkClientOf, connectionsOf } from "./connections.ts";
import { sendMd5OnDemand } from "./content-md5.ts";
import { credentialsOf } from "./credentials.ts";
import { sendGetsDirectly } from "./direct-gets.ts";
import {
  encryptObjects,
  encryptPartsOnDemand,
  omitExpectForProxy,
  payForRequests,
  recognizeMissingKeys,
  reloadRejectedCredentials,
  hashBodiesOnThreads,
  sendExpiresAsText,
  sendMetadataAsUtf8,
  type Sdk,
} from "./middleware.ts";
import { type BucketOptions, bucketOptionsOf } from "./options.ts";
import { regionOf } from "./region.ts";
import { ControlledHandler, controlRequests } from "./requests.ts";
import { serverUrl } from "./role-options.ts";
import { httpStatusOf, mountRefusal } from "../errors.ts";
import type { OnRequest } from "../request-kinds.ts";

interface ClientSettings {
  readonly bucketOptions?: BucketOptions;
  readonly isTrial?: boolean | undefined;
  /** Called for each request, including retries. */
  readonly onRequest?: OnRequest | undefined;
}

/**
 * Creates the client. For a trial, it assumes the role at once, if there is one.
 * @throws WeirError `InvalidArgument` for invalid options; as `RoleSession.renew`
 */
export async function clientOf(
  sdk: Sdk,
  options: Readonly<Record<string, string>>,
  uri: string,
  {
    bucketOptions = bucketOptionsOf(options, uri),
    isTrial = false,
    onRequest,
  }: ClientSettings = {},
): Promise<S3Client> {
  const { endpoint, accessKey, secretKey, pathStyle, caFile } = options;
  const refuse = mountRefusal(uri);
  if ((accessKey === undefined) !== (secretKey === undefined)) {
    throw refuse("one of accessKey and secretKey is missing, expected both or none");
  }
  if (pathStyle !== undefined && pathStyle !== "true" && pathStyle !== "false") {
    throw refuse(`pathStyle is "${pathStyle}", expected true or false`);
  }
  if (endpoint !== undefined && !serverUrl.test(endpoint)) {
    throw refuse('the endpoint is not a URL such as "http://127.0.0.1:7480"');
  }
  const ca = await loadCaCertificates(caFile, refuse);
  const { settings, session } = await credentialsOf(options, bucketOptions, ca);
  const bulk = bulkClientOf(ca);
  const config: S3ClientConfig = {
    region: await regionOf(options),
    ...(endpoint === undefined ? {} : { endpoint }),
    forcePathStyle: pathStyle === undefined ? endpoint !== undefined : pathStyle === "true",
    ...settings,
    retryStrategy: new Retries(),
    // Use checksums only where the API requires them, because many S3-compatible servers do not
    // support the optional ones.
    requestChecksumCalculation: "WHEN_REQUIRED",
    responseChecksumValidation: "WHEN_REQUIRED",
    ...connectionsOf(ca),
    requestHandler: new ControlledHandler(connectionsOf(ca).requestHandler, bulk),
    // See requests.ts for what this demands of callers.
    cacheMiddleware: true,
  };
  const client = new sdk.S3Client(config);
  // It copies every response for a logger that discards it.
  client.middlewareStack.remove("loggerMiddleware");
  // Order matters: middleware that is added first wraps middleware that is added later.
  controlRequests(client, onRequest);
  reloadRejectedCredentials(client);
  recognizeMissingKeys(sdk, client);
  repeatConflictingRequests(client);
  learnRegion(client);
  sendMetadataAsUtf8(client);
  sendExpiresAsText(client);
  sendMd5OnDemand(client);
  hashBodiesOnThreads(client);
  omitExpectForProxy(client);
  if (bucketOptions.sse !== undefined) {
    encryptObjects(client, bucketOptions);
    encryptPartsOnDemand(client, bucketOptions);
  }
  if (bucketOptions.requesterPays) payForRequests(client);
  sendGetsDirectly(client, { ca, bulk }, onRequest);
  // A session from before a change of the trust policy would pass the trial, and fail an hour later.
  if (isTrial) await session?.renew();
  return client;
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
