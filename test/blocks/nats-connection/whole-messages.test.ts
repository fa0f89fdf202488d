import assert from "node:assert/strict";
import * as fc from "fast-check";
import { WholeMessages } from "../../../src/blocks/nats-connection/whole-messages.ts";

const line = (text: string) => Buffer.from(`${text}\r\n`);

/** One unit of server output. Payloads resemble protocol lines but must not be parsed as such. */
const sent = fc.oneof(
  fc.constantFrom("PING", "+OK", 'INFO {"max_payload":1048576}', "-ERR 'MSG a 1 99'").map(line),
  fc
    .record({
      head: fc.constantFrom("MSG a.b 1", "MSG a 2 reply.7", "HMSG a 3 0"),
      length: fc.oneof(fc.nat(40), fc.integer({ min: 65_000, max: 66_000 }), fc.nat(300_000)),
    })
    .map(({ head, length }) =>
      Buffer.concat([line(`${head} ${length}`), Buffer.alloc(length, "MSG x 1 5\r\n"), line("")]),
    ),
);
/** Socket read sizes, used in rotation. */
const reads = fc.array(
  fc.oneof(fc.integer({ min: 7, max: 30 }), fc.integer({ min: 1, max: 1e6 })),
  {
    minLength: 1,
  },
);

function piecesOf(bytes: Buffer, lengths: readonly number[]): Uint8Array[] {
  const pieces: Uint8Array[] = [];
  const messages = new WholeMessages((piece) => pieces.push(piece));
  for (let at = 0, i = 0; at < bytes.length; i++) {
    assert.ok(messages.space.length > 0);
    const end = Math.min(bytes.length, at + lengths[i % lengths.length]!);
    const count = bytes.copy(messages.space, 0, at, end);
    at += count;
    messages.filled(count);
  }
  return pieces;
}

function endsOf(pieces: readonly Uint8Array[]): number[] {
  let at = 0;
  return pieces.map(({ length }) => (at += length));
}

describe("NATS message framing", () => {
  it("delivers all bytes, split only at message boundaries, for any read sizes [slow]", async () => {
    await fc.assert(
      fc.property(fc.array(sent, { maxLength: 8 }), reads, (all, lengths) => {
        const pieces = piecesOf(Buffer.concat(all), lengths);
        assert.ok(Buffer.concat(pieces).equals(Buffer.concat(all)));
        for (const end of endsOf(pieces)) assert.ok(endsOf(all).includes(end), `a cut at ${end}`);
      }),
    );
  });

  it("passes on a line longer than a read, and allocates nothing for an impossible payload size", () => {
    const all = Buffer.concat([line(`INFO ${"x".repeat(200_000)}`), line("MSG a 1 99999999999")]);
    assert.ok(Buffer.concat(piecesOf(all, [50_000])).equals(all));
  });
});
