/**
 * Controls single requests of an S3 client that caches its middleware (`cacheMiddleware`), which
 * saves a third of the SDK's CPU time. The SDK uses that cache only for a `send` without options,
 * so a request's signal and hooks travel in its input.
 *
 * Invariant: a command with middleware of its own is sent with options, if only with `{}`. The SDK
 * would otherwise run the middleware of the first such command for all commands of its class.
 */
import { pipeline, Readable, Transform } from "node:stream";
import type { S3Client } from "@aws-sdk/client-s3";
import { NodeHttpHandler, type NodeHttpHandlerOptions } from "@smithy/node-http-handler";
import { buildQueryString } from "@smithy/core/protocols";
import { linkAbort } from "../../lib/abort.ts";
import { WeirError } from "../../lib/errors.ts";
import type { BulkClient } from "../transfers/bulk-client.ts";
import { isForThread } from "../transfers/movers.ts";
import { kindOfRequest, type OnRequest } from "../request-kinds.ts";

/** A short response is held in memory, so this bounds the memory if a server ignores a range. */
const maxShortBytes = 64 * 1024 ** 2;
const emptyDocument = Buffer.from("<Result/>");

export interface Connection {
  readonly sdk: typeof import("@aws-sdk/client-s3");
  readonly client: S3Client;
  readonly bucket: string;
}

type Handled = Awaited<ReturnType<NodeHttpHandler["handle"]>>;

/** A stream, or chunks that have arrived already. */
export type ResponseBody = AsyncIterable<Uint8Array> & Partial<Pick<Readable, "destroy">>;

export interface RequestControl {
  readonly abortSignal?: AbortSignal | undefined;
  /** The response is short, and is held in memory. */
  readonly isShortRead?: boolean;
  /** The response is a large download. */
  readonly isBulk?: boolean;
  /** Sends `Accept-Encoding`. See download.ts. */
  readonly acceptsEncodings?: boolean;
  /** Throws to prevent an attempt. */
  readonly beforeAttempt?: () => void;
  /** Receives the `Date` of a successful response, in seconds. */
  readonly onDate?: ((sec: number) => void) | undefined;
  /** Reads the document of a short read with a status of success. The SDK then parses only an error. */
  readonly onDocument?: (xml: string) => "read" | "error";
  /**
   * The length of a GET with `Range` and `IfMatch`, whose caller needs only the bytes, the ETag, the
   * sizes, the time and the metadata. See direct-gets.ts.
   */
  readonly directBytes?: number | undefined;
  /** Serves as the response to the next attempt, which has been made already. */
  firstResponse?: Handled["response"] | undefined;
}

const controlKey = Symbol("control");
interface ControlledInput {
  [controlKey]?: RequestControl | undefined;
  Body?: unknown;
}

/** By HTTP request, which is all that the handler receives. */
const controls = new WeakMap<object, RequestControl>();

/** Returns a copy of a command's input with `control` attached. It serves for one `send`. */
export function controlled<Input extends object>(input: Input, control: RequestControl): Input {
  return { ...input, [controlKey]: control };
}

/** The value of x-amz-copy-source. */
export function copySource(bucket: string, key: string, versionId?: string): string {
  const version = versionId === undefined ? "" : `?versionId=${encodeURIComponent(versionId)}`;
  return `${bucket}/${key.split("/").map(encodeURIComponent).join("/")}${version}`;
}

export function controlOf(input: object): RequestControl {
  return (input as ControlledInput)[controlKey] ?? {};
}

/**
 * Makes the client obey `controlled`. Call it before adding other middleware.
 * @param onRequest Called for each attempt of any request
 */
export function controlRequests(client: S3Client, onRequest?: OnRequest): void {
  client.middlewareStack.add(
    (next) => (args) => {
      const input = args.input as ControlledInput;
      const control = input[controlKey];
      if (control === undefined) return next(args);
      return new Promise((resolve, reject) => {
        // The SDK does not know the signal, and would sleep until its next attempt.
        const unlink = linkAbort(control.abortSignal, { abort: reject });
        void next(args)
          .then(resolve, reject)
          .finally(() => {
            unlink();
            // The cache keeps the first command of each class, whose body may have 16 MiB.
            input.Body = input[controlKey] = undefined;
          });
      });
    },
    { step: "initialize", priority: "high", name: "controlCalls" },
  );
  client.middlewareStack.add(
    (next) => async (args) => {
      const control = controlOf(args.input);
      control.abortSignal?.throwIfAborted();
      control.beforeAttempt?.();
      controls.set(args.request as object, control);
      const { method, query = {} } = args.request as { method: string; query?: object };
      if (control.firstResponse === undefined)
        onRequest?.(kindOfRequest(method, Object.keys(query).join("&")));
      const result = await next(args);
      const { headers } = result.response as { headers: Record<string, string> };
      const dateMs = Date.parse(headers["date"] ?? "");
      if (dateMs >= 0) control.onDate?.(Math.floor(dateMs / 1000));
      return result;
    },
    // This step sees each attempt after it has been signed, and errors as exceptions.
    { step: "deserialize", priority: "high", name: "controlAttempts" },
  );
}

/** The SDK's HTTP handler, with the signals of `controlled`. It leaves file data to `bulk`. */
export class ControlledHandler extends NodeHttpHandler {
  readonly #bulk: BulkClient;

  constructor(settings: NodeHttpHandlerOptions, bulk: BulkClient) {
    super(settings);
    this.#bulk = bulk;
  }

  override async handle(
    ...[request, given]: Parameters<NodeHttpHandler["handle"]>
  ): Promise<Handled> {
    const control = controls.get(request) ?? {};
    const { abortSignal, isShortRead = false, onDocument, firstResponse } = control;
    control.firstResponse = undefined;
    if (firstResponse !== undefined) return { response: firstResponse };
    // The header is not signed, because Google's front end changes it.
    if (control.acceptsEncodings === true) request.headers["accept-encoding"] = "gzip, br, zstd";
    const options = abortSignal === undefined ? given : { abortSignal };
    const content: unknown = request.body;
    if (control.isBulk === true || isForThread(content)) {
      const { method, protocol, hostname, port, path, headers } = request;
      const query = buildQueryString(request.query);
      const sent = {
        method,
        origin: `${protocol}//${hostname}${port === undefined ? "" : `:${port}`}`,
        path: query === "" ? path : `${path}?${query}`,
        headers,
        body: isForThread(content) ? [content] : [],
      };
      return { response: await this.#bulk.send(sent, options?.abortSignal as AbortSignal) };
    }
    const { response } = await super.handle(request, options);
    if (!isShortRead) return { response };
    const isBounded = Number(response.headers["content-length"]) <= maxShortBytes;
    if (!isBounded) response.body = limited(response.body as Readable);
    if (onDocument === undefined || response.statusCode >= 300) return { response };
    const document = Buffer.concat(await (response.body as Readable).toArray());
    const isError = onDocument(document.toString()) === "error";
    // A server may fail after it has sent the status.
    if (isError) response.statusCode = 500;
    response.body = Readable.from([isError ? document : emptyDocument]);
    return { response };
  }

  override destroy(): void {
    this.#bulk.close();
    super.destroy();
  }
}

/** Returns a stream of `body` that fails after `maxShortBytes`. */
function limited(body: Readable): Readable {
  const message = `Cannot read the server's response: it exceeds ${maxShortBytes} bytes`;
  let bytes = 0;
  const limit = new Transform({
    transform(chunk: Buffer, _, done) {
      bytes += chunk.length;
      if (bytes <= maxShortBytes) done(null, chunk);
      else done(new WeirError("UfsRejected", message));
    },
  });
  // The reader of the returned stream gets the error.
  return pipeline(body, limit, () => undefined);
}
