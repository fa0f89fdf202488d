import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import * as fc from "fast-check";
import { frameHeader, FrameReader } from "../../../src/blocks/nats-connection/websocket.ts";

describe("WebSocket frames", () => {
  it("yield exactly their payload, wherever reads end", async () => {
    const lengths = fc.array(fc.constantFrom(0, 1, 125, 126, 127, 65_535, 65_536));
    const steps = fc.array(fc.integer({ min: 1, max: 12 }));
    const ping = Buffer.of(0x89, 2, 7, 7);
    await fc.assert(
      fc.property(lengths, steps, (sizes, short) => {
        const payloads = sizes.map((size) => randomBytes(size));
        const frames = payloads.flatMap((each) => [frameHeader(each.length), each, ping]);
        const wire = Buffer.concat([Buffer.from("HTTP/1.1 101 OK\r\n\r\n"), ...frames]);
        const reader = new FrameReader();
        const found: Buffer[] = [];
        for (let at = 0; at < wire.length;) {
          const read = wire.subarray(at, (at += short[found.length] ?? 5000));
          found.push(read.subarray(0, reader.unwrap(read)));
        }
        assert.ok(Buffer.concat(found).equals(Buffer.concat(payloads)));
      }),
    );
  });

  it("are not expected after a refused upgrade", () => {
    assert.equal(new FrameReader().unwrap(Buffer.from("HTTP/1.1 400 No\r\n\r\n")), undefined);
  });
});
