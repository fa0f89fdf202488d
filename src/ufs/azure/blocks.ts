/**
 * Stages the blocks of a large blob. An id is a hash of the block, so any attempt may use the blocks
 * of any other, and none can replace them. Azure discards uncommitted blocks when the blob is
 * written, or after a week.
 *
 * All uncommitted blocks of a blob must have ids of one length (Put Block, "Remarks"). Suppose that
 * AzCopy was interrupted and left some. No request removes them without replacing the blob, so our
 * ids take their length.
 */
import { createHash } from "node:crypto";
import type { BlockBlobClient } from "@azure/storage-blob";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { refuseIfAborted } from "../errors.ts";
import { type PartOptions, sendParts, withGrace } from "../object-store/parts.ts";
import { digestOf, isForThread } from "../transfers/movers.ts";
import { request } from "./requests.ts";

/** The length of the SDK's own ids. */
const usualIdBytes = 48;
/** From this length on, equal ids prove equal content. */
const uniqueIdBytes = 16;
/** With shorter ids, two uploads at the same time could replace each other's blocks. */
const minIdBytes = 4;

/** Sends the blocks that the service does not have yet, and returns the ids of all blocks. */
export async function stageBlocks(
  blob: BlockBlobClient,
  source: AsyncIterable<Uint8Array>,
  upload: PartOptions,
): Promise<string[]> {
  const { operation, signal } = upload;
  const listed = await request(operation, signal, (options) =>
    blob.getBlockList("uncommitted", options),
  )
    .catch(undefinedOn("NotFound"))
    .catch(ignoreRefusal);
  const taken = new Set(listed?.uncommittedBlocks?.map(({ name }) => name));
  const [first] = taken;
  const idBytes = first === undefined ? usualIdBytes : Buffer.byteLength(first, "base64");
  if (idBytes < minIdBytes) {
    const reason =
      "another program's unfinished upload is in the way; " +
      "finish it, or wait until Azure discards it after a week";
    throw new WeirError("UfsRejected", `${operation}: ${reason}`);
  }
  return sendParts(source, upload, async (body, partNumber, cancelled) => {
    const digest = await digestOf("sha256", body);
    let id = hashOf(Buffer.concat([digest, Buffer.from(String(partNumber))]), idBytes);
    if (taken.has(id) && idBytes >= uniqueIdBytes) return id;
    for (let salt = 0; taken.has(id); salt++) id = hashOf(`${id} ${salt}`, idBytes);
    taken.add(id);
    const send = (options: { abortSignal: AbortSignal }) => {
      refuseIfAborted(cancelled, operation);
      return blob.stageBlock(id, body, body.length, options);
    };
    // Blocks that share a slow link can take any time.
    await withGrace(cancelled, ({ abortSignal }) =>
      request(operation, abortSignal, send, isForThread(body) ? Infinity : body.length),
    );
    return id;
  });
}

function hashOf(data: Buffer | string, outputLength: number): string {
  return createHash("shake256", { outputLength }).update(data).digest("base64");
}
