/**
 * GetObject for those who read many small objects: the layers of the client library cost three times what the request itself
 * does. Its own first GetObject shows where the objects of the bucket are; each one here is that request for another key,
 * signed by the library's signer and sent over the library's connections.
 *
 * Invariant: only an answer with bytes is given. Whatever else happens, the caller asks again in the library's way, which
 * knows about retries, regions, clocks and errors.
 */
import type { IncomingMessage } from "node:http";
import type { S3Client } from "@aws-sdk/client-s3";
import { sleep } from "../../lib/clock.ts";
import { throttledPauseMs } from "../retries.ts";
import { requestPayerHeader } from "./middleware.ts";

/** What differs between two requests for objects of a bucket. */
export interface Wanted {
  readonly key: string;
  /** As in the header. */
  readonly range: string;
  readonly ifMatch: string | undefined;
}

/** The library's request, as much of it as counts here. */
interface Request {
  readonly method: string;
  readonly protocol: string;
  readonly hostname: string;
  readonly port?: number;
  readonly path: string;
  readonly query: Record<string, string>;
  readonly headers: Record<string, string>;
}

/** What the types of the library leave out. */
interface Inner {
  readonly systemClockOffset: number;
  signer(): Promise<{
    sign(request: Request, options: { signingDate: Date; signingRegion: string }): Promise<Request>;
  }>;
  readonly requestHandler: {
    handle(
      request: Request,
      options: { abortSignal?: AbortSignal | undefined },
    ): Promise<{
      response: {
        readonly statusCode: number;
        readonly headers: Readonly<Record<string, string | undefined>>;
        readonly body: IncomingMessage;
      };
    }>;
  };
}

/** Of no bytes. */
const emptySha256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

export class QuickGet {
  readonly #config: Inner;
  readonly #region: () => Promise<string>;
  /** A request for the key "". */
  #pattern: Request | undefined;
  #signer: Awaited<ReturnType<Inner["signer"]>> | undefined;

  constructor(client: S3Client) {
    this.#config = client.config as unknown as Inner;
    this.#region = async () => client.config.region();
    client.middlewareStack.add(
      (next, context) => async (args) => {
        const { Key } = args.input as { readonly Key?: string };
        if (context.commandName === "GetObjectCommand" && Key !== undefined) {
          this.#learn(args.request as Request, Key);
        }
        return next(args);
      },
      { step: "finalizeRequest", name: "learnPlace" },
    );
  }

  /** From each one: the first may have gone to a region where the bucket is not. */
  #learn({ method, protocol, hostname, port, path, query, headers }: Request, key: string): void {
    const ending = pathOf(key);
    if (!path.endsWith(ending)) return;
    const payer = headers[requestPayerHeader];
    this.#pattern = {
      ...{ method, protocol, hostname, query, path: path.slice(0, -ending.length) },
      ...(port === undefined ? {} : { port }),
      headers: {
        host: headers["host"]!,
        "user-agent": headers["user-agent"] ?? "",
        "x-amz-content-sha256": emptySha256,
        ...(payer === undefined ? {} : { [requestPayerHeader]: payer }),
      },
    };
  }

  /** Undefined: it is to be asked for in the library's way. Rejects only when `signal` is aborted. */
  async get(
    { key, range, ifMatch }: Wanted,
    signal: AbortSignal | undefined,
  ): Promise<{ body: IncomingMessage; length: number; etag: string } | undefined> {
    const pattern = this.#pattern;
    if (pattern === undefined) return undefined;
    try {
      const request = {
        ...pattern,
        path: pattern.path + pathOf(key),
        headers: {
          ...pattern.headers,
          range,
          ...(ifMatch === undefined ? {} : { "if-match": ifMatch }),
        },
      };
      this.#signer ??= await this.#config.signer();
      const signed = await this.#signer.sign(request, {
        signingDate: new Date(Date.now() + this.#config.systemClockOffset),
        // The client may have learned that the bucket is in another one.
        signingRegion: await this.#region(),
      });
      const handling = this.#config.requestHandler.handle(signed, { abortSignal: signal });
      const { statusCode, headers, body } = (await handling).response;
      if (statusCode === 200 || statusCode === 206) {
        return { body, length: Number(headers["content-length"]), etag: headers["etag"] ?? "" };
      }
      // What is wrong is said in few words; then the connection is free again.
      body.resume();
      if (statusCode === 429 || statusCode === 503) await sleep(throttledPauseMs(), signal);
    } catch (thrown) {
      if (signal?.aborted) throw thrown;
    }
    return undefined;
  }
}

/** A key as it stands in a path: as encodeURIComponent, and RFC 3986's reserved characters too, but for the slashes. */
function pathOf(key: string): string {
  return encodeURIComponent(key)
    .replace(/[!'()*]/g, (char) => `%${char.charCodeAt(0).toString(16).toUpperCase()}`)
    .replaceAll("%2F", "/");
}
