import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { mountRefusal } from "../../../src/ufs/errors.ts";
import { loadCaCertificates } from "../../../src/ufs/http/ca-certificates.ts";

describe("The mount option caFile", () => {
  const authority = join(import.meta.dirname, "../../support/tls/authority.pem");
  const load = (path: string) => loadCaCertificates(path, mountRefusal("s3://bucket"));
  let directory: string;
  before(() => {
    directory = mkdtempSync(join(tmpdir(), "weir-ca-"));
  });
  after(() => rmSync(directory, { recursive: true }));

  it("adds the file's certificates", async () => {
    assert.equal((await load(authority))?.at(-1), readFileSync(authority, "utf8"));
  });

  it("refuses missing, unrelated, large and endless files with the same message", async () => {
    const [pipe, large] = [join(directory, "pipe"), join(directory, "large")];
    execFileSync("mkfifo", [pipe]);
    writeFileSync(large, readFileSync(authority, "utf8") + "\n".repeat(1024 ** 2));
    for (const path of ["/no/such/file", "/etc/passwd", directory, large, pipe, "/dev/zero"]) {
      await assert.rejects(load(path), {
        code: "InvalidArgument",
        message: `Cannot use s3://bucket: the caFile "${path}" cannot be used, expected a readable PEM certificate file in UTF-8, of at most 1 MiB, on every worker`,
      });
    }
  });
});
