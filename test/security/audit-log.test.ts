import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { silentLogger } from "../../src/lib/logger.ts";
import { AuditLog } from "../../src/security/audit-log.ts";

describe("the audit log", () => {
  let directory: string;
  const at = (name = "") => join(directory, "audit", name);
  const event = { peer: "10.0.0.1:5", operation: "mount", result: "NotPermitted" };
  const open = (fileBytes = 2 ** 20) => {
    const settings = { enabled: true, fileOperations: true, fileBytes, rotatedFiles: 2 };
    return new AuditLog(settings, { name: "master-1", directory }, silentLogger);
  };

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), "weir-audit-"));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  it("rotates private files, and keeps administration through a flood of denials", async () => {
    const log = open(2000);
    log.record("admin", event);
    for (let i = 0; i < 10; i++) {
      log.record("denied", { ...event, operation: "x".repeat(100_000) });
      await log.close();
    }
    const names = readdirSync(at());
    assert.deepEqual(names, ["admin.log", "denied.log", "denied.log.1", "denied.log.2"]);
    for (const { size, mode } of names.map((name) => statSync(at(name)))) {
      assert(size > 0 && size <= 2000);
      assert.equal(mode & 0o777, 0o600);
    }
  });

  it("limits the denials of one host without losing those of another", async () => {
    const log = open();
    for (let i = 0; i < 1000; i++) log.record("denied", { ...event, peer: `10.0.0.2:${i}` });
    log.record("denied", event);
    await log.close();
    assert.match(readFileSync(at("denied.log"), "utf8"), /10.0.0.1:5.*\n.*"dropped":400/);
  });

  it("counts the records that it could not write", async () => {
    const log = open();
    writeFileSync(at(), "not a directory");
    log.record("admin", event);
    await log.close();
    assert.equal(log.failure, "EEXIST");
    rmSync(at());
    log.record("admin", event);
    await log.close();
    assert.equal(log.failure, undefined);
    assert.match(readFileSync(at("admin.log"), "utf8"), /"dropped":1\}/);
  });
});
