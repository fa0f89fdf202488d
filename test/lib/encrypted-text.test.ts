import assert from "node:assert/strict";
import { createSecretKey } from "node:crypto";
import * as fc from "fast-check";
import { isSealed, openText, sealText } from "../../src/lib/encrypted-text.ts";

const secret = createSecretKey(Buffer.alloc(40, "a secret of some length "));

describe("encrypted text", () => {
  it("round-trips any text", async () => {
    await fc.assert(
      fc.property(fc.string({ unit: "grapheme" }), fc.string(), (text, purpose) => {
        const sealed = sealText(secret, text, purpose);
        assert(isSealed(sealed));
        assert.equal(openText(secret, sealed, purpose), text);
      }),
      { numRuns: 50 },
    );
  });

  it("fails to decrypt with another purpose or secret, or if modified or truncated", () => {
    const sealed = sealText(secret, "hush", "key");
    assert.equal(openText(secret, sealed, "other"), undefined);
    assert.equal(openText(createSecretKey(Buffer.alloc(40)), sealed, "key"), undefined);
    const at = sealed.lastIndexOf(":") + 1;
    const bytes = Buffer.from(sealed.slice(at), "base64");
    for (let place = 0; place < bytes.length; place++) {
      const changed = Buffer.from(bytes);
      changed[place]! ^= 1;
      for (const damaged of [changed, bytes.subarray(0, place)]) {
        const text = sealed.slice(0, at) + damaged.toString("base64");
        assert.equal(openText(secret, text, "key"), undefined, `byte ${String(place)}`);
      }
    }
  });
});
