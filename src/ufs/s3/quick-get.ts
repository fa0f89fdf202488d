/**
 * Fast path for GetObject that bypasses the SDK's middleware, which dominates the CPU cost of small
 * reads. It uses an earlier SDK request as a template, and the SDK's credentials and connections.
 *
 * Invariant: only successful responses are returned. Otherwise the caller falls back to the SDK,
 * which handles retries, regions, clock skew and errors.
 */
import type { IncomingMessage } from "node:http";
import { Sha256 } from "@aws-sdk/checksums/sha";
import type { S3Client } from "@aws-sdk/client-s3";
import { SignatureV4 } from "@smithy/signature-v4";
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

interface Response {
  readonly statusCode: number;
  readonly headers: Readonly<Record<string, string | undefined>>;
  readonly body: IncomingMessage;
}

const emptySha256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

export class QuickGet {
  readonly #client: S3Client;
  readonly #signer: SignatureV4;
  /** Request template, with an empty key. */
  #pattern: Request | undefined;
  /** The SDK's correction for clock skew. Undefined if it does not sign its requests. */
  #clockOffsetMs: number | undefined;

  constructor(client: S3Client) {
    this.#client = client;
    this.#signer = new SignatureV4({
      service: "s3",
      // Look up the region for every request, because the client switches to the bucket's real
      // region once it learns it.
      region: () => client.config.region(),
      credentials: () => client.config.credentials(),
      sha256: Sha256,
      uriEscapePath: false,
    });
    client.middlewareStack.add(
      (next, context) => async (args) => {
        const { Key } = args.input as { readonly Key?: string };
        if (context.commandName === "GetObjectCommand" && Key !== undefined) {
          this.#learn(args.request as Request, Key);
        }
        return next(args);
      },
      // This step sees each attempt, after it has been signed.
      { step: "deserialize", name: "learnPlace" },
    );
  }

  /**
   * Saves an SDK request as the template for fast GETs. This is repeated for every SDK GetObject,
   * since the first one may have gone to the wrong region.
   */
  #learn({ method, protocol, hostname, port, path, query, headers }: Request, key: string): void {
    const ending = pathOf(key);
    if (!path.endsWith(ending)) return;
    const signedAt = headers["x-amz-date"]?.replace(/(..)(..)T(..)(..)/, "-$1-$2T$3:$4:");
    this.#clockOffsetMs = signedAt === undefined ? undefined : Date.parse(signedAt) - Date.now();
    const payer = headers[requestPayerHeader];
    this.#pattern = {
      method,
      protocol,
      hostname,
      query,
      path: path.slice(0, -ending.length),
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
      const offsetMs = this.#clockOffsetMs;
      const signed =
        offsetMs === undefined
          ? request
          : await this.#signer.sign(request, { signingDate: new Date(Date.now() + offsetMs) });
      const { requestHandler } = this.#client.config;
      const handled = await requestHandler.handle(signed, signal && { abortSignal: signal });
      const { statusCode, headers, body } = handled.response as Response;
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
