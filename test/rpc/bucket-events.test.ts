import assert from "node:assert/strict";
import * as fc from "fast-check";
import { parseBucketEvents } from "../../src/rpc/bucket-events.ts";

function eventsOf(eventName: string, key: string, eventSource = "aws:s3") {
  const s3 = { bucket: { name: "b" }, object: { key } };
  return parseBucketEvents({ Records: [{ eventSource, eventName, s3 }] })!;
}

describe("parseBucketEvents", () => {
  it("decodes keys, except those of Ceph", () => {
    assert.equal(eventsOf("ObjectCreated:Put", "a+b%2B%2F%C3%A9")[0]!.key, "a b+/é");
    assert.equal(eventsOf("ObjectCreated:Put", "100%")[0]!.key, "100%");
    assert.equal(eventsOf("ObjectCreated:Put", "a+b%2B", "ceph:s3")[0]!.key, "a+b%2B");
  });

  it("recognizes each kind of removal", () => {
    const names = [
      "s3:ObjectRemoved:Delete",
      "ObjectRemoved:DeleteMarkerCreated",
      "LifecycleExpiration:Delete",
      "ObjectLifecycle:Expiration:Current",
    ];
    for (const name of names) assert.equal(eventsOf(name, "k")[0]?.isRemoval, true, name);
    assert.equal(eventsOf("s3:ObjectCreated:Copy", "k")[0]!.isRemoval, false);
  });

  it("finds no change in reads, tests and impossible keys", () => {
    assert.deepEqual(eventsOf("s3:ObjectAccessed:Head", "k"), []);
    assert.deepEqual(eventsOf("ObjectCreated:Put", "k".repeat(1025)), []);
    assert.deepEqual(parseBucketEvents('{"Event":"s3:TestEvent"}'), []);
  });

  it("does not take other messages for notifications", async () => {
    await fc.assert(
      fc.property(fc.oneof(fc.json(), fc.string()), (Message) => {
        assert.equal(parseBucketEvents(Message), undefined);
        assert.equal(parseBucketEvents({ Type: "Notification", Message }), undefined);
      }),
    );
  });
});
