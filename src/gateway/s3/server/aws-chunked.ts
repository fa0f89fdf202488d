/**
 * Decodes the `aws-chunked` encoding in constant memory. Each chunk is
 * `HEX-SIZE[;chunk-signature=HEX] CRLF DATA CRLF`. A size of 0 is followed by the trailers.
 */
import { createHash, type Hash, hash } from "node:crypto";
import { S3Error } from "../errors.ts";
import { splitAt } from "./parse.ts";
import type { ChunkVerifier } from "../auth/signature.ts";

const maxLineBytes = 256;
const maxTrailerLines = 8;

export class ChunkDecoder {
  readonly #verify: ChunkVerifier | undefined;
  readonly #trailerLines: string[] = [];
  #nextLine: "size" | "endOfChunk" | "trailer" = "size";
  /** The part of the next line that has arrived. */
  #line = "";
  /** Bytes of data before the next line. */
  #remaining = 0;
  #signature = "";
  #sha256: Hash | undefined;

  /** @param verify Undefined if the chunks are unsigned. */
  constructor(verify: ChunkVerifier | undefined) {
    this.#verify = verify;
  }

  /**
   * Returns the data in `input`, as views of it. Data is returned before its signature is checked.
   * @throws S3Error `IncompleteBody`, `MalformedTrailerError`, `SignatureDoesNotMatch`
   */
  push(input: Buffer): Buffer[] {
    const pieces: Buffer[] = [];
    for (let offset = 0; offset < input.length;) {
      if (this.#remaining > 0) {
        const piece = input.subarray(offset, offset + this.#remaining);
        this.#sha256?.update(piece);
        this.#remaining -= piece.length;
        offset += piece.length;
        pieces.push(piece);
        continue;
      }
      const newline = input.indexOf(0x0a, offset);
      this.#line += input.toString("latin1", offset, newline < 0 ? input.length : newline);
      if (this.#line.length > maxLineBytes) throw malformed("a line is too long");
      if (newline < 0) break;
      this.#acceptLine(this.#line.replace(/\r$/, ""));
      this.#line = "";
      offset = newline + 1;
    }
    return pieces;
  }

  /** Checks that the body is complete, and returns the trailers by lower-case name. */
  end(): Map<string, string> {
    if (this.#nextLine !== "trailer") throw malformed("the final chunk is missing");
    const trailers = new Map<string, string>();
    // Skip empty lines anywhere among the trailers, because clients differ in where they put them.
    for (const line of [...this.#trailerLines, this.#line]) {
      const [name, value] = splitAt(line.trim(), ":");
      if (name !== "") trailers.set(name.toLowerCase(), value.trim());
    }
    const signature = trailers.get("x-amz-trailer-signature") ?? "";
    trailers.delete("x-amz-trailer-signature");
    const text = [...trailers].map(([name, value]) => `${name}:${value}\n`).join("");
    if (text !== "") this.#verify?.("TRAILER", hash("sha256", text), signature);
    return trailers;
  }

  #acceptLine(line: string): void {
    if (this.#nextLine === "size") {
      const [, size, signature] = /^([\da-f]{1,13})(?:;chunk-signature=(\w+))?$/i.exec(line) ?? [];
      if (size === undefined) throw malformed("expected the size of a chunk");
      this.#remaining = Number.parseInt(size, 16);
      this.#signature = signature ?? "";
      this.#sha256 = this.#verify && createHash("sha256");
      this.#nextLine = "endOfChunk";
      if (this.#remaining === 0) this.#endChunk("trailer");
    } else if (this.#nextLine === "endOfChunk") {
      if (line !== "") throw malformed("a chunk is longer than its size");
      this.#endChunk("size");
    } else if (this.#trailerLines.push(line) > maxTrailerLines) {
      throw new S3Error("MalformedTrailerError", "Cannot read the body: it has too many trailers");
    }
  }

  #endChunk(nextLine: "size" | "trailer"): void {
    this.#verify?.("PAYLOAD", this.#sha256!.digest("hex"), this.#signature);
    this.#nextLine = nextLine;
  }
}

function malformed(reason: string): S3Error {
  return new S3Error("IncompleteBody", `Cannot decode the aws-chunked body: ${reason}`);
}
