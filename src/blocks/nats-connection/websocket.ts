/**
 * The part of WebSocket (RFC 6455) that a worker needs for its own, trusted nats-server. A library
 * would mask what it sends and join what it receives, each of which copies every byte.
 */
import { randomBytes } from "node:crypto";

const finalBinaryFrame = 0x82;
const controlBit = 0x08;
/** In place of a length, these announce one of 16 or 64 bits. */
const [length16, length64] = [126, 127];

export function upgradeRequest(): string {
  return [
    "GET / HTTP/1.1",
    "Host: localhost",
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    `Sec-WebSocket-Key: ${randomBytes(16).toString("base64")}`,
    "Nats-No-Masking: true",
    "\r\n",
  ].join("\r\n");
}

/** Returns the header of an unmasked frame with a payload of `length` bytes. */
export function frameHeader(length: number): Buffer {
  if (length < length16) return Buffer.from([finalBinaryFrame, length]);
  if (length < 2 ** 16) return Buffer.from([finalBinaryFrame, length16, length >> 8, length]);
  const header = Buffer.from([finalBinaryFrame, length64, 0, 0, 0, 0, 0, 0, 0, 0]);
  header.writeUInt32BE(length, 6);
  return header;
}

/** Removes the HTTP response, frame headers and control frames from the server's bytes. */
export class FrameReader {
  #response = "";
  #isUpgraded = false;
  /** The bytes so far of an incomplete frame header. */
  readonly #header: number[] = [];
  /** The payload that the current frame still has. */
  #leftBytes = 0;
  #isControl = false;

  /**
   * Moves the payload in `bytes` to their start. Within a frame, nothing has to move.
   * @returns its length, or undefined if the server has refused the upgrade
   */
  unwrap(bytes: Buffer): number | undefined {
    let length = 0;
    for (let at = 0; at < bytes.length;) {
      if (!this.#isUpgraded) {
        this.#response += String.fromCharCode(bytes[at++]!);
        this.#isUpgraded = this.#response.endsWith("\r\n\r\n");
        if (this.#isUpgraded && !this.#response.startsWith("HTTP/1.1 101 ")) return undefined;
      } else if (this.#leftBytes === 0) {
        this.#addToHeader(bytes[at++]!);
      } else {
        const count = Math.min(this.#leftBytes, bytes.length - at);
        if (!this.#isControl) {
          if (length < at) bytes.copyWithin(length, at, at + count);
          length += count;
        }
        at += count;
        this.#leftBytes -= count;
      }
    }
    return length;
  }

  #addToHeader(byte: number): void {
    const header = this.#header;
    header.push(byte);
    const short = header[1] ?? 0;
    if (header.length < (short === length64 ? 10 : short === length16 ? 4 : 2)) return;
    this.#leftBytes = header.slice(short < length16 ? 1 : 2).reduce((sum, b) => sum * 256 + b);
    this.#isControl = (header[0]! & controlBit) !== 0;
    header.length = 0;
  }
}
