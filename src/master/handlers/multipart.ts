/** Answers queries about multipart uploads. */
import { decode } from "../../lib/codec/schema.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { multipartPageSize, uploadSummary } from "../../rpc/protocol/multipart.ts";
import { partsPage } from "../reads/multipart.ts";
import { uploadNameKey, uploadNameRange } from "../state/core/keys.ts";
import { roomIn, uploadOf } from "../state/multipart/rows.ts";
import { type MasterParts, type MasterServer, readBarrier } from "./context.ts";
import { uidOf } from "../../rpc/protocol/namespace.ts";

export function serveMultipart(server: MasterServer, master: MasterParts): void {
  const { metastore } = master;

  server.handle(masterApi.getUpload, async (request, { signal }) => {
    await readBarrier(master, "linearizable", { signal });
    const limit = Math.min(request.limit, multipartPageSize);
    const parts = await partsPage(metastore, { ...request, limit });
    // Read the upload's record after scanning its parts. If the upload is still open now, none of
    // its parts can have been freed during the scan.
    const record = uploadOf(metastore, request.upload, request.caller);
    if (record === undefined || (!record.isOpen && record.result === undefined)) {
      return { upload: undefined, parts: [] };
    }
    const { summary, directory, attributes, result, quotas } = record;
    const rooms = quotas.map((each) => roomIn(metastore, each, "bytes"));
    const freeBytes = rooms.length === 0 ? undefined : Math.min(...rooms);
    return {
      upload: { ...summary, directory, attributes, result, freeBytes },
      parts: record.isOpen ? parts : [],
    };
  });

  server.handle(masterApi.listUploads, async ({ directory, from, caller }, { signal }) => {
    await readBarrier(master, "linearizable", { signal });
    const { to } = uploadNameRange(directory, uidOf(caller));
    const range = { from: uploadNameKey(directory, uidOf(caller), from), to };
    const rows = await metastore.iterate(range, multipartPageSize);
    return { uploads: rows.map(([key, value]) => decode(uploadSummary, value, key)) };
  });
}
