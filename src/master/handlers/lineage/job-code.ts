/** Serves a job's code snapshot to the workers. */
import { WeirError } from "../../../lib/errors.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { RpcServer } from "../../../rpc/tcp/server.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { codeFilesOf } from "../../state/lineage/job-code.ts";
import { type MasterParts, readBarrier } from "../context.ts";

export function serveJobCode(server: RpcServer, parts: MasterParts): void {
  server.handle(masterApi.jobCode, async ({ lineage, epoch }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const record = lineageOf(parts.metastore, lineage);
    if (record?.running?.epoch === epoch) return { files: codeFilesOf(parts.metastore, record) };
    throw new WeirError(
      "Stale",
      `Cannot read the code of lineage ${lineage}: attempt ${epoch} is not running`,
    );
  });
}
