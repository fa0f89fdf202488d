/** AWS SDK middleware. */
import { Readable } from "node:stream";
import type { PutObjectCommandInput, S3Client } from "@aws-sdk/client-s3";
import { hasCode } from "../../lib/errors.ts";
import { httpStatusOf, isImpossibleKey, s3Error } from "../errors.ts";
import type { BucketOptions } from "./options.ts";
import { listObjects } from "./listing.ts";
import { controlOf } from "./requests.ts";
import type { StoreClock } from "../object-store/clock.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import { digestOf, isForThread } from "../transfers/movers.ts";
import { proxyChooserOf } from "../../lib/proxy/settings.ts";

const requestPayerHeader = "x-amz-request-payer";
/** Minimum interval between credential reloads, which may run a program or call a token service. */
const reloadIntervalMs = 1000;

/** The AWS SDK. It is slow to load, so it is imported only when a bucket is opened. */
export type Sdk = typeof import("@aws-sdk/client-s3");

interface HttpRequest {
  readonly headers: Record<string, string>;
  body?: unknown;
}

/** Whether a command sets the headers of a new object. */
export function createsObject(commandName: string | undefined): boolean {
  return /^(PutObject|CopyObject|CreateMultipartUpload)Command$/.test(commandName ?? "");
}

/** Returns a value by which credentials can be compared. */
function identityOf(key: Awaited<ReturnType<S3Client["config"]["credentials"]>>): string {
  return [key.accessKeyId, key.secretAccessKey, key.sessionToken].join();
}

/**
 * Reloads credentials when the server rejects a request, and repeats it if they have changed. The
 * SDK renews only credentials that state an expiry time, which those in ~/.aws/credentials do not.
 */
export function reloadRejectedCredentials(client: S3Client): void {
  let reloadedMs = -Infinity;
  let reloading: Promise<unknown> | undefined;
  const current = async () => identityOf(await client.config.credentials());
  client.middlewareStack.add(
    (next) => async (args) => {
      const used = await current();
      try {
        return await next(args);
      } catch (thrown) {
        // Detect rejected credentials by HTTP status, because HEAD responses have no error code. An
        // expired token causes a 400.
        if (![400, 401, 403].includes(httpStatusOf(thrown) ?? 0)) throw thrown;
        if (used === (await current()) && performance.now() - reloadedMs >= reloadIntervalMs) {
          reloadedMs = performance.now();
          reloading = client.config.credentials({ forceRefresh: true }).catch(() => undefined);
        }
        await reloading;
        if (used === (await current())) throw thrown;
        const result = await next(args);
        // Only now is it clear that the reload helped. A token service returns new credentials
        // each time, so requests that a policy forbids would otherwise cost one call each.
        reloadedMs = -Infinity;
        return result;
      }
    },
    { step: "initialize", name: "reloadRejectedCredentials" },
  );
}

/**
 * Converts a refused read to `NoSuchKey` if a listing shows that the key does not exist. S3 returns
 * 403 for missing keys when the credentials may list only a prefix of the bucket. A 400 for HEAD has
 * no error code, and may stand for an expired token as well as for a name that the server forbids.
 */
export function recognizeMissingKeys(sdk: Sdk, client: S3Client): void {
  client.middlewareStack.add(
    (next, context) => async (args) => {
      try {
        return await next(args);
      } catch (thrown) {
        const status = httpStatusOf(thrown);
        const isAmbiguous =
          context.commandName === "HeadObjectCommand"
            ? status === 400 || status === 403
            : context.commandName === "GetObjectCommand" &&
              status === 403 &&
              (thrown as Error).name !== "InvalidObjectState";
        if (!isAmbiguous) throw thrown;
        const { Bucket, Key } = args.input as PutObjectCommandInput;
        const { abortSignal } = controlOf(args.input);
        const [connection, range] = [
          { sdk, client, bucket: Bucket! },
          { prefix: Key!, limit: 1 },
        ];
        const listed = await listObjects(
          connection,
          range,
          `Cannot find "${Key}"`,
          abortSignal,
        ).catch((failure: unknown) => {
          if (isImpossibleKey(failure)) return undefined;
          const isUnsupported = hasCode(s3Error(failure, ""), "UfsRejected", "NotSupported");
          throw isUnsupported && status === 403 ? thrown : failure;
        });
        // The key exists, but may have been created after the first request, so try that request
        // again.
        if (listed?.keys[0]?.key === Key) return next(args);
        const $metadata = { httpStatusCode: 404 };
        throw new sdk.NoSuchKey({ message: "there is no such object", $metadata });
      }
    },
    { step: "initialize", name: "recognizeMissingKeys" },
  );
}

/**
 * Requests server-side encryption for every new object, including Weir's internal ones, because
 * bucket policies often reject unencrypted uploads.
 */
export function encryptObjects(client: S3Client, options: BucketOptions): void {
  client.middlewareStack.add(
    (next, context) => (args) =>
      createsObject(context.commandName)
        ? next({ ...args, input: encrypted(args.input as PutObjectCommandInput, options) })
        : next(args),
    { step: "initialize", name: "encryptObjects" },
  );
}

/** Adds the mount's server-side encryption, if any, to a request that creates an object. */
function encrypted(
  input: PutObjectCommandInput,
  { sse, sseKmsKeyId }: BucketOptions,
): PutObjectCommandInput {
  // Keep an object's existing KMS key unless the mount names another one. The key controls who
  // can read the object, so the mount's default encryption must not replace it.
  const keepsKey = input.SSEKMSKeyId !== undefined && sseKmsKeyId === undefined;
  if (sse === undefined || keepsKey) return input;
  return { ...input, ServerSideEncryption: sse, SSEKMSKeyId: sseKmsKeyId };
}

const partCommands = /^(UploadPart|UploadPartCopy|CompleteMultipartUpload)Command$/;

/**
 * Repeats a denied step of a multipart upload with the encryption headers. MinIO applies a policy
 * that demands them to every step, whereas AWS accepts them only in the first.
 */
export function encryptPartsOnDemand(client: S3Client, { sse, sseKmsKeyId }: BucketOptions): void {
  let isDemanded = false;
  client.middlewareStack.add(
    (next, context) => async (args) => {
      if (!partCommands.test(context.commandName ?? "")) return next(args);
      const sendWithHeaders = async () => {
        const { headers } = args.request as HttpRequest;
        headers["x-amz-server-side-encryption"] = sse!;
        if (sseKmsKeyId) headers["x-amz-server-side-encryption-aws-kms-key-id"] = sseKmsKeyId;
        const response = await next(args);
        isDemanded = true;
        return response;
      };
      if (isDemanded) return sendWithHeaders();
      try {
        return await next(args);
      } catch (denial) {
        if (httpStatusOf(denial) !== 403) throw denial;
        return sendWithHeaders().catch(() => {
          throw denial;
        });
      }
    },
    { step: "build", name: "encryptPartsOnDemand" },
  );
}

export function payForRequests(client: S3Client): void {
  client.middlewareStack.add(
    (next) => (args) => {
      (args.request as HttpRequest).headers[requestPayerHeader] = "requester";
      return next(args);
    },
    { step: "build", name: "payForRequests" },
  );
}

/** Shows `clock` each response, including errors. */
export function measureClock(client: S3Client, clock: StoreClock): void {
  client.middlewareStack.add(
    (next) => async (args) => {
      const onResponse = clock.measure();
      const result = await next(args);
      onResponse((result.response as Pick<HttpRequest, "headers">).headers);
      return result;
    },
    { step: "deserialize", priority: "low", name: "measureClock" },
  );
}

/** Removes `Expect: 100-continue` from requests that a proxy forwards; see `withProxy`. */
export function omitExpectForProxy(client: S3Client): void {
  const proxyFor = proxyChooserOf();
  if (proxyFor === undefined) return;
  client.middlewareStack.add(
    (next) => (args) => {
      const { protocol, headers } = args.request as HttpRequest & { readonly protocol: string };
      const isForwarded = protocol === "http:" && proxyFor(new URL(`http://${headers["host"]}`));
      if (isForwarded) delete headers["Expect"];
      return next(args);
    },
    { step: "deserialize", name: "omitExpectForProxy" },
  );
}

/** Sends `ExpiresString` as the Expires header. The SDK reads that field, but writes only dates. */
export function sendExpiresAsText(client: S3Client): void {
  client.middlewareStack.add(
    (next) => (args) => {
      const { ExpiresString } = args.input as ObjectProperties;
      if (ExpiresString) (args.request as HttpRequest).headers["expires"] = ExpiresString;
      return next(args);
    },
    { step: "build", name: "sendExpiresAsText" },
  );
}

/** Sends non-ASCII headers as UTF-8, as the SDK signed them. Node would otherwise send latin1. */
export function sendMetadataAsUtf8(client: S3Client): void {
  client.middlewareStack.add(
    (next) => (args) => {
      const request = args.request as HttpRequest;
      const { headers, body } = request;
      const texts = Object.entries(headers).filter(([, value]) => /[^ -~]/.test(value));
      if (texts.length === 0) return next(args);
      for (const [name, value] of texts) headers[name] = Buffer.from(value).toString("latin1");
      // With an Expect header, Node would encode these bytes as UTF-8 a second time.
      delete headers["Expect"];
      // Node decodes Content-Disposition if it already knows the length of the body, either from an
      // earlier header or because the body is a buffer.
      const length = headers["content-length"];
      delete headers["content-length"];
      if (length !== undefined) headers["content-length"] = length;
      if (Buffer.isBuffer(body)) request.body = Readable.from([body]);
      return next(args);
    },
    { step: "deserialize", name: "sendMetadataAsUtf8" },
  );
}

/**
 * Computes the hash that a request's signature covers on a data thread. The SDK would hash a whole part
 * on the main thread, and again for each retry, while the worker's heartbeats wait.
 */
export function hashBodiesOnThreads(client: S3Client): void {
  client.middlewareStack.add(
    (next) => async (args) => {
      const { body, headers } = args.request as { body: unknown; headers: Record<string, string> };
      if (isForThread(body))
        headers["x-amz-content-sha256"] = (await digestOf("sha256", body)).toString("hex");
      return await next(args);
    },
    { step: "build", priority: "low" },
  );
}
