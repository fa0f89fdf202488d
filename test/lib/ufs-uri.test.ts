import assert from "node:assert/strict";
import { parseUfsUri } from "../../src/lib/ufs-uri.ts";

describe("a UFS URI", () => {
  it("is split into its parts", () => {
    const remote = { scheme: "s3", authority: "bucket", prefix: "a/b@c" };
    assert.deepEqual(parseUfsUri("s3://bucket/a/b@c/"), remote);
    const directory = Buffer.from("/a%\xff", "latin1");
    assert.deepEqual(parseUfsUri("file:///a%25%Ff"), { scheme: "file", directory });
  });

  it("names what is wrong with the address of a repository", () => {
    for (const [uri, message] of Object.entries({
      "hf://gpt2": /with its owner/,
      "hf://gpt2@main": /"hf:..gpt2@main".*with its owner/,
      "hf://datasets/squad": /with its owner/,
      "hf://acme/..": /with its owner/,
      "hf://acme/tiny@": /with its owner/,
      "hf://acme/tiny@%2E%2E": /revision is invalid/,
      "hf://acme/tiny@100%": /revision is invalid/,
      "hf://acme/tiny/../other": /directory has a component/,
      "hf://spaces/acme/demo": /only models and datasets/,
    }))
      assert.throws(() => parseUfsUri(uri), { code: "InvalidArgument", message }, uri);
  });

  for (const uri of [
    "hf://hf_hush@acme/tiny",
    "hf://hf_hush@tiny",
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
