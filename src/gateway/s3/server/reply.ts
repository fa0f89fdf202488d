/** Writes replies and errors. */
import { randomUUID } from "node:crypto";
import type { ServerResponse } from "node:http";
import type { S3Error } from "../errors.ts";
import type { S3Reply } from "../request.ts";
import { formatXml, type XmlDocument, xmlDeclaration } from "../xml.ts";

/** Well below the read timeout of common clients, and above the length of an election. */
const keepAliveMs = 10_000;

export class Responder {
  readonly #response: ServerResponse;
  readonly #requestId = randomUUID();
  /** The status line has been sent, and the client is waiting for an XML document. */
  #isKeptAlive = false;

  constructor(response: ServerResponse) {
    this.#response = response.setHeader("x-amz-request-id", this.#requestId);
  }

  /** Rejects if `reply.xml` does. The caller must then call `fail`. */
  async send(reply: S3Reply, intervalMs = keepAliveMs): Promise<void> {
    if (!(reply.xml instanceof Promise)) {
      this.#end(reply, reply.xml);
      return;
    }
    const timer = setInterval(() => {
      if (!this.#isKeptAlive) this.#setHead(reply).write(xmlDeclaration);
      else this.#response.write(" ");
      this.#isKeptAlive = true;
    }, intervalMs);
    this.#end(reply, await reply.xml.finally(() => clearInterval(timer)));
  }

  fail({ code, message, status, headers }: S3Error): void {
    const response = this.#response;
    if (!response.headersSent) {
      // Remove headers that were set for the object. Content-Encoding, for example, would make the
      // error unreadable.
      for (const name of response.getHeaderNames()) {
        if (name !== "x-amz-request-id") response.removeHeader(name);
      }
      if (status === 503) response.setHeader("retry-after", "1");
    } else if (!this.#isKeptAlive) {
      // The status has already been sent, so breaking the connection is the only way to tell the
      // client that the body is incomplete.
      if (!response.writableEnded) response.destroy();
      return;
    }
    // XML 1.0 cannot represent most control characters, and a message may quote a key.
    const Message = message.replace(/[^ -\ufffd]/g, "\ufffd");
    const xml = { Error: { Code: code, Message, RequestId: this.#requestId } };
    this.#end({ status, headers, xml }, xml);
  }

  #setHead({ status = 200, headers = {}, xml }: S3Reply): ServerResponse {
    const response = this.#response;
    if (xml !== undefined) response.setHeader("content-type", "application/xml");
    for (const [name, value] of Object.entries(headers)) {
      if (value !== undefined) response.setHeader(name, value);
    }
    response.statusCode = status;
    return response;
  }

  #end(reply: S3Reply, xml: XmlDocument | undefined): void {
    if (xml === undefined) this.#setHead(reply).end();
    else if (this.#isKeptAlive) this.#response.end(formatXml(xml));
    else {
      const body = Buffer.from(xmlDeclaration + formatXml(xml));
      this.#setHead(reply).setHeader("content-length", body.length).end(body);
    }
  }
}
