/**
 * Sends the GETs that fetch file data past most of the SDK. For each request, the SDK resolves the
 * endpoint's rules and interprets the schemas of all headers. With Node's HTTP client, that is half of
 * all that a worker spends on a small file. Short ranges use undici, and long ones `BulkClient`.
 *
 * Invariants
 * 1. The SDK decides where requests go, and signs them. A direct GET copies the last one that it has sent.
 * 2. The SDK handles every failure. It takes an error response as that of its own first attempt, so
 *    retries, credentials and errors behave as for any request, and no request is added.
 */
import { Readable } from "node:stream";
import type { GetObjectCommandInput, S3Client } from "@aws-sdk/client-s3";
import type { Dispatcher } from "undici";
import { linkAbort } from "../../lib/abort.ts";
import { createDispatcher } from "../../lib/proxy/dispatcher.ts";
import { keepAliveMs } from "../transfers/agents.ts";
import { type BulkClient, maxSockets } from "../transfers/bulk-client.ts";
import { connectionTimeoutMs, idleTimeoutMs } from "./connections.ts";
import { controlOf, type ResponseBody } from "./requests.ts";
import type { OnRequest } from "../request-kinds.ts";

type HeaderValues = Record<string, string>;
type Signer = Awaited<ReturnType<NonNullable<S3Client["config"]["signer"]>>>;
type Request = Parameters<Signer["sign"]>[0];

interface AuthScheme {
  readonly name: string;
  readonly signingName: string;
  readonly signingRegion: string;
}

/** A request of the SDK without its key, and without the headers that differ between requests. */
interface Template {
  readonly request: Request;
  readonly origin: string;
  readonly signer: Signer;
  readonly scheme: AuthScheme;
}

interface Response {
  readonly statusCode: number;
  readonly headers: HeaderValues;
  readonly body: ResponseBody;
}

const commonHeaders = ["host", "user-agent", "x-amz-content-sha256", "x-amz-request-payer"];
const metadataPrefix = "x-amz-meta-";
const maxErrorBytes = 64 * 1024;

/** Applies to the GETs with `RequestControl.directBytes`. Call it after adding the other middleware. */
export function sendGetsDirectly(
  client: S3Client,
  { ca, bulk }: { ca: string[] | undefined; bulk: BulkClient },
  onRequest?: OnRequest,
) {
  let template: Template | undefined;
  let pool: Promise<Dispatcher> | undefined;
  const timeouts = {
    headersTimeout: idleTimeoutMs,
    bodyTimeout: idleTimeoutMs,
    keepAliveTimeout: keepAliveMs,
  };
  const createPool = () =>
    createDispatcher(
      { connections: maxSockets, ...timeouts },
      { ca, timeout: connectionTimeoutMs },
    );

  client.middlewareStack.add(
    (next, context) => async (args) => {
      const result = await next(args);
      const isModel = (result.response as Response).statusCode === 206;
      if (template !== undefined || !isModel || !controlOf(args.input).directBytes) return result;
      const [request, key] = [args.request as Request, pathOf(args.input as GetObjectCommandInput)];
      const [scheme] = (context.endpointV2?.properties?.authSchemes ?? []) as AuthScheme[];
      // Directory buckets and multi-region access points sign in other ways.
      if (scheme?.name !== "sigv4" || !request.path.endsWith(key)) return result;
      const headers = Object.entries(request.headers).filter(([name]) =>
        commonHeaders.includes(name),
      );
      const path = request.path.slice(0, -key.length);
      template = {
        request: { ...request, path, headers: Object.fromEntries(headers) },
        origin: `${request.protocol}//${request.headers["host"]}`,
        signer: await client.config.signer({ ...scheme, properties: {} }),
        scheme,
      };
      return result;
    },
    { step: "deserialize", priority: "low", name: "copyGets" },
  );

  client.middlewareStack.add(
    (next) => async (args) => {
      const control = controlOf(args.input);
      const { directBytes, abortSignal } = control;
      if (directBytes === undefined || template === undefined) return next(args);
      const { origin } = template;
      const input = args.input as GetObjectCommandInput;
      const request = { method: "GET", origin, ...(await signed(template, input, client)) };
      const dispatcher = control.isBulk === true ? undefined : await (pool ??= createPool());
      abortSignal?.throwIfAborted();
      onRequest?.("get");
      const limits = { maxBytes: Math.max(directBytes, maxErrorBytes), abortSignal };
      const response = await (dispatcher === undefined
        ? bulk.send(request, abortSignal).catch(() => undefined)
        : send(dispatcher, request, limits));
      if (response?.statusCode === 206) return { response, output: outputOf(response) };
      // The SDK may find that the bucket has moved, and the next success shows where to.
      template = undefined;
      control.firstResponse = response && { ...response, body: Readable.from(response.body) };
      return next(args);
    },
    { step: "initialize", priority: "low", name: "sendGetsDirectly" },
  );

  const destroy = client.destroy.bind(client);
  client.destroy = () => {
    destroy();
    pool?.then((each) => each.destroy()).catch(() => undefined);
  };
}

async function signed(
  { request, signer, scheme }: Template,
  input: GetObjectCommandInput,
  { config }: S3Client,
): Promise<{ path: string; headers: HeaderValues }> {
  const { Range, IfMatch, VersionId: versionId } = input;
  const { path, headers } = await signer.sign(
    {
      ...request,
      path: request.path + pathOf(input),
      query: versionId === undefined ? {} : { versionId },
      headers: { range: Range!, "if-match": IfMatch!, ...request.headers },
    },
    {
      signingRegion: scheme.signingRegion,
      signingService: scheme.signingName,
      signingDate: new Date(Date.now() + config.systemClockOffset),
    },
  );
  return {
    path: versionId === undefined ? path : `${path}?versionId=${escaped(versionId)}`,
    headers,
  };
}

/** Returns undefined if the connection fails, the response is too long, or the signal aborts. */
function send(
  dispatcher: Dispatcher,
  request: { method: string; origin: string; path: string; headers: HeaderValues },
  { maxBytes, abortSignal }: { maxBytes: number; abortSignal: AbortSignal | undefined },
): Promise<Response | undefined> {
  let unlink: (() => void) | undefined;
  let response: Response;
  const chunks: Buffer[] = [];
  let bytes = 0;
  return new Promise((resolve) => {
    const end = (result: Response | undefined) => {
      unlink?.();
      resolve(result);
    };
    dispatcher.dispatch(request, {
      onRequestStart(controller) {
        unlink?.();
        unlink = linkAbort(abortSignal, controller);
      },
      onResponseStart(_, statusCode, headers) {
        // Proxies sometimes repeat a header.
        for (const name in headers)
          if (Array.isArray(headers[name])) headers[name] = headers[name][0];
        response = { statusCode, headers: headers as HeaderValues, body: bodyOf(chunks) };
      },
      onResponseData(controller, chunk) {
        chunks.push(chunk);
        if ((bytes += chunk.length) > maxBytes) controller.abort(new Error("too long"));
      },
      onResponseEnd() {
        response.headers["content-length"] = String(bytes);
        end(response);
      },
      onResponseError: () => end(undefined),
    });
  });
}

/** Returns the fields of the SDK's output that describe the content and the file's attributes. */
function outputOf({ statusCode, headers, body }: Response) {
  const Metadata: HeaderValues = {};
  for (const name in headers)
    if (name.startsWith(metadataPrefix))
      Metadata[name.slice(metadataPrefix.length)] = headers[name]!;
  const { "last-modified": modified, "content-length": length } = headers;
  return {
    $metadata: { httpStatusCode: statusCode },
    ETag: headers["etag"],
    LastModified: modified === undefined ? undefined : new Date(modified),
    Metadata,
    VersionId: headers["x-amz-version-id"],
    ContentRange: headers["content-range"],
    ContentLength: length === undefined ? undefined : Number(length),
    Body: body,
  };
}

async function* bodyOf(chunks: readonly Buffer[]): ResponseBody {
  for (const chunk of chunks) yield chunk;
}

function pathOf({ Key }: GetObjectCommandInput): string {
  return escaped(Key!).replaceAll("%2F", "/");
}

/** Encodes a string as signatures demand (RFC 3986). */
function escaped(text: string): string {
  const hex = (character: string) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`;
  return encodeURIComponent(text).replace(/[!'()*]/g, hex);
}
