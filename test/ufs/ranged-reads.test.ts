import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { checkedRange, type RangeResponse } from "../../src/ufs/ranged-reads.ts";

type Case = Partial<RangeResponse> & { readonly sent?: string; readonly size?: number };

describe("the response to a read of bytes 2 to 4 of 0123456789", () => {
  let discarded: number;
  async function read({ sent = "234", size, ...given }: Case) {
    discarded = 0;
    const response = {
      status: 206,
      contentRange: "bytes 2-4/10",
      contentLength: sent.length,
      body: Readable.from(Array.from(sent, (each) => Buffer.from(each))),
      discard: () => discarded++,
      ...given,
    };
    const range = checkedRange({ offset: 2, length: 3, size }, response, "Cannot read");
    return range && text(range.chunks);
  }
  const whole = { status: 200, contentRange: undefined, sent: "0123456789" };

  const right: Record<string, Case> = {
    "that range": {},
    "that range with the status 200": { status: 200 },
    "that range without a length": { contentLength: undefined },
    "that range of a size that is known otherwise": { contentRange: "bytes 2-4/*", storedSize: 10 },
    "the whole object, where that is allowed": { ...whole, mayIgnoreRange: true },
  };
  for (const [name, response] of Object.entries(right)) {
    it(`may have ${name}`, async () => assert.equal(await read(response), "234"));
  }

  const wrong: Record<string, [Case, string]> = {
    "another status": [{ status: 204 }, "ProtocolError"],
    "no Content-Range": [{ contentRange: undefined }, "ProtocolError"],
    "another start": [{ contentRange: "bytes 1-3/10" }, "ProtocolError"],
    "a later end": [{ contentRange: "bytes 2-5/10", sent: "2345" }, "ProtocolError"],
    "an end beyond the size": [{ contentRange: "bytes 2-4/4" }, "ProtocolError"],
    "another length than its range": [{ sent: "23" }, "ProtocolError"],
    "the whole object": [whole, "ProtocolError"],
    "no size": [{ ...whole, mayIgnoreRange: true, contentLength: undefined }, "ProtocolError"],
    "converted bytes": [{ isConverted: true }, "ProtocolError"],
    "a 416 within the object": [{ status: 416, contentRange: "bytes */10" }, "ProtocolError"],
    "a 416 within the known size": [{ status: 416, contentRange: undefined, size: 10 }, "Stale"],
    "another size": [{ size: 11 }, "Stale"],
    "another version": [{ isOtherVersion: (size) => size === 10 }, "Stale"],
  };
  for (const [name, [response, code]] of Object.entries(wrong)) {
    it(`is discarded if it has ${name}`, async () => {
      await assert.rejects(read(response), { code });
      assert.equal(discarded, 1);
    });
  }

  it("fails if its body is longer or shorter than announced", async () => {
    const contentLength = undefined;
    await assert.rejects(read({ contentLength, sent: "2345" }), { code: "ProtocolError" });
    await assert.rejects(read({ contentLength, sent: "23" }), { code: "Unavailable" });
  });

  it("does not pass for the end of the object if it has only a part of the range", async () => {
    const part = { contentRange: "bytes 2-3/10", sent: "23" };
    await assert.rejects(read(part), { code: "Unavailable" });
  });

  it("has fewer bytes or none if the object ends earlier", async () => {
    assert.equal(await read({ contentRange: "bytes 2-3/4", sent: "23" }), "23");
    assert.equal(await read({ status: 416, contentRange: "bytes */2" }), undefined);
    assert.equal(await read({ ...whole, sent: "" }), undefined);
  });
});
