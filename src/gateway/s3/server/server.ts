/** Serves the S3 API: parses, routes and authenticates each request, then runs its operation. */
import type { IncomingMessage, Server, ServerResponse } from "node:http";
import type { WeirClient } from "../../../client/client.ts";
import { hasCode } from "../../../lib/errors.ts";
import type { Gateway } from "../../context.ts";
import { bodyOf, disconnectIfStalled, unlessQuorumLost } from "../../exchange.ts";
import { refuseForeignPages, securityHeaders } from "../../http/browser-policy.ts";
import { type AccessKey, AccessKeys, insecureKey } from "../auth/access-keys.ts";
import { S3Error, toS3Error } from "../errors.ts";
import { operations } from "../operations.ts";
import { requireBucket } from "../paths.ts";
import type { S3Operation, S3Request } from "../request.ts";
import { checksumAlgorithmOf, payloadOf, verifiedBody } from "./body.ts";
import { domainsOf, type ParsedRequest, parseRequest } from "./parse.ts";
import { Responder } from "./reply.ts";
import { route } from "./route.ts";
import type { ChunkVerifier } from "../auth/signature.ts";
import { parseSignatureV2 } from "../auth/signature-v2.ts";
import { parseSignatureV4 } from "../auth/signature-v4.ts";

interface Caller {
  readonly key: AccessKey;
  readonly verifyChunk: ChunkVerifier | undefined;
}

interface Exchange {
  readonly parsed: ParsedRequest;
  readonly operation: S3Operation;
  readonly caller: Caller;
  readonly response: ServerResponse;
  readonly responder: Responder;
}

export class S3Server {
  readonly #gateway: Gateway;
  readonly #keys: AccessKeys;
  readonly #domains: readonly string[];

  constructor(gateway: Gateway) {
    this.#gateway = gateway;
    this.#keys = new AccessKeys(gateway.masters, gateway.quorum);
    this.#domains = domainsOf(gateway.config.gateway);
  }

  attach(server: Server): void {
    const serve = (raw: IncomingMessage, response: ServerResponse) =>
      void this.#serve(raw, response).catch((error: unknown) => {
        this.#gateway.logger.error({ err: error }, "cannot send an S3 error");
        response.destroy();
      });
    // With these listeners, Node leaves the Expect header to the handler.
    server.on("request", serve).on("checkContinue", serve).on("checkExpectation", serve);
  }

  async #serve(raw: IncomingMessage, response: ServerResponse): Promise<void> {
    const { admission, clients, quorum, logger, observe } = this.#gateway;
    const startMs = performance.now();
    const responder = new Responder(response);
    let name: string | undefined;
    let subject: ParsedRequest | undefined;
    let status: number;
    disconnectIfStalled(response);
    try {
      const parsed = parseRequest(raw, this.#domains);
      // An error of a copy may be about its source.
      if (parsed.headers["x-amz-copy-source"] === undefined) subject = parsed;
      const operation = route(operations, parsed);
      name = `s3:${operation.name}`;
      const caller = await this.#authenticate(parsed, response);
      await quorum.require();
      const exchange = { parsed, operation, caller, response, responder };
      const work = admission.run(raw, caller.key.user.uid, () =>
        clients.use(caller.key.token, (client) => this.#run(exchange, client)),
      );
      await unlessQuorumLost(quorum, response, work);
      status = response.statusCode;
    } catch (thrown) {
      const error = toS3Error(thrown, subject);
      status = error.status;
      if (status === 500) logger.error({ err: thrown, route: name }, "request failed");
      // A client that went away is not a failure of the gateway.
      if (raw.socket.destroyed) return;
      responder.fail(error);
    }
    const durationMs = performance.now() - startMs;
    observe?.({ method: raw.method!, route: name, status, durationMs });
  }

  async #authenticate(parsed: ParsedRequest, response: ServerResponse): Promise<Caller> {
    const { security, gateway } = this.#gateway.config;
    if (security.insecure) {
      const { headers, domain: hostname } = parsed;
      const allowedHosts = [...gateway.allowedHosts, ...this.#domains];
      const host = headers.host ?? "";
      refuseForeignPages({ headers, host, hostname }, { ...gateway, allowedHosts });
      // Block scripts in HTML objects. Requests need no signature in this mode, so such a script
      // could call the API.
      response.setHeader("content-security-policy", securityHeaders["content-security-policy"]);
      return { key: insecureKey, verifyChunk: undefined };
    }
    const nowMs = Date.now();
    const signature = parseSignatureV2(parsed, nowMs) ?? parseSignatureV4(parsed, nowMs);
    const key = await this.#keys.find(signature.accessKeyId);
    if (key?.secret === undefined) {
      throw new S3Error(
        "InvalidAccessKeyId",
        "Cannot authenticate: the access key is unknown, expired or revoked. " +
          "Hint: create one with weir token create --s3; a user of single sign-on may need weir login",
      );
    }
    return { key, verifyChunk: signature.verify(key.secret) };
  }

  async #run(exchange: Exchange, client: WeirClient): Promise<void> {
    const { parsed, operation, caller, response, responder } = exchange;
    const { method, bucket, key, query, headers } = parsed;
    const request: S3Request = {
      gateway: this.#gateway,
      client,
      user: caller.key.user,
      method,
      bucket,
      key,
      query,
      headers,
      response,
      contentLength: payloadOf(headers).size,
      body: bodyReader(exchange),
    };
    try {
      const reply = await operation.handle(request);
      if (reply !== undefined) await responder.send(reply);
    } catch (error) {
      if (bucket !== "" && hasCode(error, "NotFound", "NotDirectory")) await requireBucket(request);
      throw error;
    }
  }
}

function bodyReader({ parsed, operation, caller, response }: Exchange): S3Request["body"] {
  return (required) => {
    const { headers } = parsed;
    const hasBody = "content-length" in headers || "transfer-encoding" in headers;
    // Without either header, HTTP treats the body as empty. Reject the request instead of replacing
    // the object with an empty one.
    if (!hasBody && operation.method === "PUT" && operation.target === "object") {
      throw new S3Error("MissingContentLength", "Cannot read the body: expected Content-Length");
    }
    const open = () => {
      const isWaiting = headers.expect?.toLowerCase() === "100-continue" && !response.headersSent;
      if (isWaiting) response.writeContinue();
      return bodyOf(response.req);
    };
    return verifiedBody(open, {
      headers,
      verifyChunk: caller.verifyChunk,
      algorithm: operation.checksumIsOfObject ? undefined : checksumAlgorithmOf(headers, required),
    });
  };
}
