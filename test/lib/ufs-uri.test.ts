import assert from "node:assert/strict";
import { parseUfsUri } from "../../src/lib/ufs-uri.ts";

describe("a UFS URI", () => {
  it("is split into its parts", () => {
    const remote = { scheme: "s3", authority: "bucket", prefix: "a/b@c" };
    assert.deepEqual(parseUfsUri("s3://bucket/a/b@c/"), remote);
    const directory = Buffer.from("/a%\xff", "latin1");
    assert.deepEqual(parseUfsUri("file:///a%25%Ff"), { scheme: "file", directory });
  });

  for (const uri of [
    "file://user:hush@host/a",
    "s3://key:hush/more@bucket",
    "az://container?sig=hush",
    "https://host?token=hush",
    "webhdfs://user:hush/more@host:9870",
    "webhdfs://host:9870/a?delegation=hush",
  ]) {
    it(`is refused without quoting the credentials in ${uri}`, () => {
      assert.throws(() => parseUfsUri(uri), { code: "InvalidArgument", message: /^(?!.*hush)/ });
    });
  }
});
