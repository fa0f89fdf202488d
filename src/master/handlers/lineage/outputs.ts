/**
 * RPC handlers that list a job's output files, and that let a user accept a rerun's outputs when
 * they differ from those of the original run.
 */
import { WeirError } from "../../../lib/errors.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { viewerOf, visibleLineage } from "../../lineage/visibility.ts";
import { entriesOf, pathBelow } from "../../state/lineage/outputs.ts";
import { confirmedLeader, type MasterParts, type MasterServer, readBarrier } from "../context.ts";

const pageEntries = 500;

export function serveLineageOutputs(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;

  server.handle(masterApi.lineageManifest, async (request, { signal, principal }) => {
    const { lineage, root, from, caller } = request;
    await readBarrier(parts, "linearizable", { signal });
    const { outputs, diverged } = visibleLineage(metastore, viewerOf(principal, caller), lineage);
    const all = [...outputs, ...(diverged?.outputs.map(({ output }) => output) ?? [])];
    const output = all.find(({ inode }) => inode === root);
    if (output === undefined) {
      const reason = "they were replaced meanwhile";
      throw new WeirError("Stale", `Cannot list the outputs of lineage ${lineage}: ${reason}`);
    }
    const entries = [...entriesOf(metastore, output, from, from + pageEntries)];
    return {
      files: entries.flatMap(({ kind, path, ...file }) =>
        kind === "file" ? { ...file, path: pathBelow(output.path, path) } : [],
      ),
      next: entries.length === pageEntries ? from + pageEntries : undefined,
    };
  });

  server.handle(masterApi.acceptLineage, async (request, { signal, principal }) => {
    const { lineage, epoch, caller } = request;
    const { recovery } = await confirmedLeader(parts, signal);
    visibleLineage(metastore, viewerOf(principal, caller), lineage);
    await recovery.accept(lineage, epoch);
    return {};
  });
}
