/**
 * Records which job produced some existing files, so that they can be recomputed if lost. The job
 * is verified by a trial run on a worker, whose outputs replace the files only if the content is
 * identical.
 *
 * Invariant: each file keeps its name and content throughout. Trial outputs have hidden names.
 */
import { createHash, randomUUID } from "node:crypto";
import { dirname, join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { FileStatus, Job, LineageInfo } from "../../rpc/protocol/namespace.ts";
import type { WeirClient } from "../client.ts";

/**
 * Records the job and verifies it with a trial run. If that fails, the job's record is deleted
 * again, unless the masters are unreachable or a trial output has already replaced a file.
 * @throws WeirError `JobFailed` if the job fails or its output differs; `Stale` on a concurrent
 *   write; `NotSupported` for hard links, xattrs or ACLs; the signal's reason; errors of `Lineages`
 */
export async function adopt(
  client: WeirClient,
  lineage: { inputs: readonly string[]; outputs: readonly string[]; job: Job },
  signal: AbortSignal,
): Promise<LineageInfo> {
  const madeAt = lineage.outputs.map((path) => join(dirname(path), `.weir-trial-${randomUUID()}`));
  const before = await Promise.all(lineage.outputs.map((path) => client.stat(path)));
  for (const [index, { nlink, hasAcl, hasXattrs }] of before.entries()) {
    if (nlink === 1 && hasAcl !== true && hasXattrs !== true) continue;
    const reason =
      "it has hard links, extended attributes or an access control list, which would be lost when the recorded job's output replaces the file";
    throw new WeirError("NotSupported", `${recording(lineage.outputs[index]!)}: ${reason}`);
  }
  const id = await client.lineages.record({ ...lineage, madeAt });
  try {
    const done = await client.lineages.run(id, signal);
    for (const { path, hash } of done.outputs) {
      if (hash === (await hashOf(client.readFile(path)))) continue;
      throw new WeirError(
        "JobFailed",
        `${recording(path)}: a second run produced different content, so the job depends on more than its inputs (such as the time, random numbers or the previous output)`,
      );
    }
    for (const [index, path] of lineage.outputs.entries()) {
      const { mode, uid, gid } = before[index]!;
      await client.setAttributes(madeAt[index]!, { mode, uid, gid });
      if (!(await isUnchanged(client, path, before[index]!))) {
        throw new WeirError("Stale", `${recording(path)}: it was modified concurrently`);
      }
      await client.rename(madeAt[index]!, path);
    }
    return done;
  } catch (error) {
    await Promise.allSettled(madeAt.map((path) => client.remove(path)));
    await client.lineages.delete(id).catch(() => undefined);
    throw error;
  }
}

/** Asks the masters whether `path` still has the same inode and version. */
export async function isUnchanged(
  client: WeirClient,
  path: string,
  before: FileStatus,
): Promise<boolean> {
  const file = await client.open(path);
  const { inode, version } = file.status;
  await file.close();
  return inode === before.inode && version === before.version;
}

function recording(path: string): string {
  return `Cannot record the lineage of "${path}"`;
}

async function hashOf(chunks: AsyncIterable<Uint8Array>): Promise<string> {
  const hash = createHash("sha256");
  for await (const chunk of chunks) hash.update(chunk);
  return hash.digest("hex");
}
