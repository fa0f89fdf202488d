/** Tests object fingerprints derived from server responses. */
import assert from "node:assert/strict";
import {
  objectMatchesFingerprint,
  hiddenCopyMetadata,
  objectFingerprint,
  overwriteDelayMs,
} from "../../../src/ufs/object-store/responses.ts";

describe("the fingerprint of an object", () => {
  const print = (ETag: string, ContentLength: number, second: number) =>
    objectFingerprint({ ETag, ContentLength, LastModified: new Date(1000 * second) });

  it("A14: is its etag, plus size and time if the etag is unusable", () => {
    assert.equal(print('"abc"', 5, 10), "abc");
    assert.notEqual(print('""', 5, 10), print('""', 5, 11));
    assert.notEqual(print('""', 5, 10), print('""', 6, 10));
    assert.ok(objectMatchesFingerprint(print('""', 5, 10), ""), "by its bare etag");
  });

  it("of a hidden copy is that of the original, whatever the time of the copy", () => {
    const head = { ETag: '""', ContentLength: 5, LastModified: new Date(10_000), $metadata: {} };
    const copy = { ...head, LastModified: new Date(12_000), Metadata: hiddenCopyMetadata(head)! };
    assert.equal(objectFingerprint(copy), objectFingerprint(head));
    assert.equal(
      objectFingerprint({ ...copy, Metadata: hiddenCopyMetadata(copy)! }),
      objectFingerprint(head),
    );
    assert.equal(hiddenCopyMetadata({ ...head, ETag: '"abc"' }), undefined);
  });

  it("stays unique when it depends on time, because a replacement waits for the next second", () => {
    const written = { ETag: '""', LastModified: new Date(10_000) };
    assert.equal(overwriteDelayMs(written, 10_300), 700);
    assert.equal(overwriteDelayMs(written, 11_000), 0);
    assert.equal(overwriteDelayMs(written, 3_610_000), 0);
    assert.equal(overwriteDelayMs({ ...written, ETag: '"abc"' }, 10_300), 0);
  });
});
