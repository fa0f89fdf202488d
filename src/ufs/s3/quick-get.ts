/**
 * Fast path for GetObject that bypasses the SDK's middleware, which dominates the CPU cost of small
 * reads. It uses an earlier SDK request as a template, with the SDK's signer and connections.
 *
 * Invariant: only successful responses are returned. Otherwise the caller falls back to the SDK,
 * which handles retries, regions, clock skew and errors.
 */
import type { IncomingMessage } from "node:http";
import type { S3Client } from "@aws-sdk/client-s3";
import { sleep } from "../../lib/clock.ts";
import { isRetryableStatus } from "../../lib/ufs-failures.ts";
import { throttledPauseMs } from "../resilience/retries.ts";
import { requestPayerHeader } from "./middleware.ts";

/** The parameters of one GET. */
export interface Wanted {
  readonly key: string;
  /** The value of the Range header. */
  readonly range: string;
  readonly ifMatch: string | undefined;
}

/** The fields of the SDK's HTTP request that are used here. */
interface Request {
  readonly method: string;
  readonly protocol: string;
  readonly hostname: string;
  readonly port?: number;
  readonly path: string;
  readonly query: Record<string, string>;
  readonly headers: Record<string, string>;
}

/** SDK internals that its type definitions omit. */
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

const emptySha256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

export class QuickGet {
  readonly #config: Inner;
  readonly #region: () => Promise<string>;
  /** Request template, with an empty key. */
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

  /**
   * Saves an SDK request as the template for fast GETs. This is repeated for every SDK GetObject,
   * since the first one may have gone to the wrong region.
   */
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

  /** Returns undefined if the caller must fall back to the SDK. Rejects only if `signal` aborts. */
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
        // Look up the region for every request, because the client switches to the bucket's real
        // region once it learns it.
        signingRegion: await this.#region(),
      });
      const handling = this.#config.requestHandler.handle(signed, { abortSignal: signal });
      const { statusCode, headers, body } = (await handling).response;
      if (statusCode === 200 || statusCode === 206) {
        return { body, length: Number(headers["content-length"]), etag: headers["etag"] ?? "" };
      }
      // Drain the short error body so that the connection can be reused.
      body.resume();
      if (isRetryableStatus(statusCode)) await sleep(throttledPauseMs(), signal);
    } catch (thrown) {
      if (signal?.aborted) throw thrown;
    }
    return undefined;
  }
}

/** Percent-encodes a key, including all of RFC 3986's reserved characters except slashes. */
function pathOf(key: string): string {
  return encodeURIComponent(key)
    .replace(/[!'()*]/g, (char) => `%${char.charCodeAt(0).toString(16).toUpperCase()}`)
    .replaceAll("%2F", "/");
}
