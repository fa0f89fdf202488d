/**
 * Sends ordinary requests without the SDK's middleware, which dominates the CPU cost of small
 * objects. It uses the address of an earlier SDK request, and the SDK's credentials.
 *
 * Invariant: the server sees no request that the SDK would not have sent. An error or an unusual
 * response is handed to the SDK as the outcome of its first attempt, so the SDK alone decides on
 * retries, regions, clock skew and error codes.
 */
import { createHash } from "node:crypto";
import { Readable } from "node:stream";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Sha256 } from "@aws-sdk/checksums/sha";
import type { S3Client } from "@aws-sdk/client-s3";
import { SignatureV4 } from "@smithy/signature-v4";
import type { Dispatcher } from "undici";
import type { StoreClock } from "../object-store/clock.ts";
import { needsMd5 } from "./content-md5.ts";
import type { DirectRequest, Headers } from "./direct-requests.ts";
import { identityOf, requestPayerHeader } from "./middleware.ts";
import { type Body, dispatcherLike, type Response, sendShortRead } from "./short-reads.ts";

/** The fields of the SDK's HTTP request that all requests to a bucket share. */
interface Address {
  readonly protocol: string;
  readonly hostname: string;
  readonly port?: number;
  readonly path: string;
  readonly headers: Headers;
}

interface Template {
  readonly address: Address;
  readonly region: string;
  readonly isSigned: boolean;
}

interface SendOptions {
  readonly abortSignal?: AbortSignal;
}

/** An SDK command with this output. */
interface Command<Output> {
  readonly middlewareStack: object;
  resolveMiddleware(...args: never[]): (args: never) => Promise<{ output: Output }>;
}

const emptySha256 = createHash("sha256").digest("hex");
/** With these, a server rejects a request for its region, credentials or time, unexecuted. */
const rejections = new Set([301, 307, 400, 401, 403]);
/** The SDK adjusts its clock offset a little with every response. */
const clockStepMs = 60_000;

export class DirectSender {
  readonly #client: S3Client;
  readonly #clock: StoreClock | undefined;
  readonly #onRequest: (() => void) | undefined;
  #template: Template | undefined;
  #dispatcher: Promise<Dispatcher> | undefined;

  /** `onRequest` is called for each request of the client, direct or not, including retries. */
  constructor(client: S3Client, clock?: StoreClock, onRequest?: () => void) {
    this.#onRequest = onRequest;
    if (onRequest !== undefined) countRequests(client, onRequest);
    this.#client = client;
    this.#clock = clock;
    client.middlewareStack.add(
      (next) => async (args) => {
        const region = await client.config.region();
        const result = await next(args);
        const { Key = "" } = args.input as { readonly Key?: string };
        this.#template = templateOf(args.request as Address, Key, region) ?? this.#template;
        return result;
      },
      // This step sees each attempt after it has been signed, and errors as exceptions.
      { step: "finalizeRequest", priority: "low" },
    );
  }

  close(): void {
    this.#dispatcher?.then((dispatcher) => dispatcher.destroy()).catch(() => undefined);
    this.#dispatcher = undefined;
  }

  /**
   * Sends `request`, or else the equivalent `command`.
   * @throws the SDK's errors
   */
  async send<Output>(
    request: DirectRequest<Output> | undefined,
    command: () => Command<NoInfer<Output>>,
    signal?: AbortSignal,
  ): Promise<Output> {
    const options = signal === undefined ? {} : { abortSignal: signal };
    const template = this.#template;
    const lacksMd5 = request?.body !== undefined && needsMd5(this.#client);
    if (template === undefined || request === undefined || request.key === "" || lacksMd5)
      return this.#sendCommand(command(), options);
    const { config } = this.#client;
    const credentials = await config.credentials();
    const offsetMs = config.systemClockOffset;
    const { region, isSigned } = template;
    const signing = { service: "s3", region, credentials, sha256: Sha256, uriEscapePath: false };
    const plain = httpRequestOf(template, request);
    const signed = isSigned
      ? await new SignatureV4(signing).sign(plain, { signingDate: new Date(Date.now() + offsetMs) })
      : plain;
    request.beforeSend?.();
    let response: Response;
    try {
      const onResponse = this.#clock?.measure();
      if (request.isShortRead === true) {
        const dispatcher = await (this.#dispatcher ??= dispatcherLike(this.#client));
        const { protocol, method, path, query, headers } = plain;
        const target = { origin: `${protocol}//${headers["host"]}`, path: path + searchOf(query) };
        this.#onRequest?.();
        response = await sendShortRead(
          dispatcher,
          { method, headers: signed.headers, ...target },
          signal,
        );
      } else response = (await config.requestHandler.handle(signed, options)).response as Response;
      const { statusCode, headers, body } = response;
      onResponse?.(headers);
      const streamed = request.stream?.(statusCode, headers, body);
      if (streamed !== undefined) return streamed;
      const bytes = await bytesOf(body);
      const output = request.decode?.(statusCode, headers, bytes.toString());
      if (output !== undefined) return output;
      response = { statusCode, headers, body: Readable.from([bytes], { objectMode: false }) };
    } catch (thrown) {
      return this.#sendCommand(command(), options, () => Promise.reject(thrown as Error));
    }
    // The SDK repeats a rejected request only if it sees the cause change. Another request may have
    // corrected it already.
    const isCorrected =
      rejections.has(response.statusCode) &&
      (region !== (await config.region()) ||
        Math.abs(config.systemClockOffset - offsetMs) > clockStepMs ||
        identityOf(credentials) !== identityOf(await config.credentials()));
    const outcome = isCorrected ? undefined : () => Promise.resolve(response);
    return this.#sendCommand(command(), options, outcome);
  }

  /** Runs a command. `firstOutcome` takes the place of its first HTTP request. */
  #sendCommand<Output>(
    command: Command<Output>,
    options: SendOptions,
    firstOutcome?: () => Promise<Response>,
  ): Promise<Output> {
    let attempts = 0;
    if (firstOutcome !== undefined) {
      (command.middlewareStack as S3Client["middlewareStack"]).add(
        (next) => async (args) =>
          attempts++ === 0 ? { response: await firstOutcome() } : next(args),
        { step: "deserialize", priority: "low" },
      );
    }
    return this.#client.send(command as never, options) as Promise<Output>;
  }
}

/** Middleware would miss direct requests, and count the attempts that only replay their outcome. */
function countRequests({ config: { requestHandler } }: S3Client, onRequest: () => void): void {
  const handle = requestHandler.handle.bind(requestHandler);
  requestHandler.handle = (...args: Parameters<typeof handle>) => {
    onRequest();
    return handle(...args);
  };
}

/** Returns undefined for another signing scheme, such as that of S3 Express. */
function templateOf(request: Address, key: string, region: string): Template | undefined {
  const { protocol, hostname, port, path, headers } = request;
  const { authorization, host = "", [requestPayerHeader]: payer } = headers;
  const ending = pathOf(key);
  if (!path.endsWith(`/${ending}`)) return undefined;
  if (authorization?.includes(`/${region}/s3/aws4_request`) === false) return undefined;
  const address = {
    protocol,
    hostname,
    ...(port !== undefined && { port }),
    path: path.slice(0, path.length - ending.length),
    headers: {
      host,
      "user-agent": headers["user-agent"] ?? "",
      ...(payer !== undefined && { [requestPayerHeader]: payer }),
    },
  };
  return { address, region, isSigned: authorization !== undefined };
}

function httpRequestOf({ address, isSigned }: Template, request: DirectRequest<unknown>) {
  const { method, key = "", query, body } = request;
  const hash = body === undefined ? emptySha256 : createHash("sha256").update(body).digest("hex");
  const headers = { ...address.headers, ...request.headers };
  if (isSigned) headers["x-amz-content-sha256"] = hash;
  return { ...address, method, path: address.path + pathOf(key), query, headers, body };
}

/** Reads a body. The `buffer` of node:stream/consumers would build a Blob, which is slow. */
async function bytesOf(body: Body): Promise<Buffer> {
  const chunks: Buffer[] = [];
  if (!(body instanceof Readable)) {
    for await (const chunk of body) chunks.push(chunk);
    // undici frees the connection a turn later, so the next request would open another.
    await nextTurn();
    return Buffer.concat(chunks);
  }
  return new Promise((resolve, reject) => {
    if (body.destroyed) reject(body.errored ?? new Error("aborted"));
    body.on("data", (chunk: Buffer) => chunks.push(chunk));
    body.on("error", reject).on("end", () => resolve(Buffer.concat(chunks)));
  });
}

function searchOf(query: Headers): string {
  const pairs = Object.keys(query)
    .sort()
    .map((name) => `${name}=${escaped(query[name]!)}`);
  return pairs.length === 0 ? "" : `?${pairs.join("&")}`;
}

function pathOf(key: string): string {
  return escaped(key).replaceAll("%2F", "/");
}

/** Percent-encodes a text, including all of RFC 3986's reserved characters. */
function escaped(text: string): string {
  return encodeURIComponent(text).replace(
    /[!'()*]/g,
    (char) => `%${char.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}
