import assert from "node:assert/strict";
import { appendFile } from "node:fs/promises";
import { join } from "node:path";
import { auditRecordsOf } from "../../src/client/monitoring/log-records.ts";
import { configSchema } from "../../src/lib/config/config.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { AuditLog } from "../../src/security/audit-log.ts";
import { withTempDir } from "../support/temp-dir.ts";

describe("The audit tail", () => {
  it("spans a rotation and skips a torn line", () =>
    withTempDir(async (directory) => {
      const settings = { ...configSchema.parse({}).security.audit, fileBytes: 1 };
      const log = new AuditLog(settings, { name: "master-1", directory }, silentLogger);
      assert.deepEqual(await log.tail("admin", 5), []);
      for (const operation of ["first", "second"]) {
        log.record("admin", { peer: "test", operation, result: "ok" });
        await log.close();
      }
      await appendFile(join(directory, "audit/admin.log"), '{"time":"20');
      const records = auditRecordsOf("master-1", await log.tail("admin", 5));
      assert.deepEqual(
        records.map(({ operation }) => operation),
        ["first", "second"],
      );
    }));
});
