/**
 * Records a job for files that are there already. That it makes them again is tried, not believed: it runs on a worker, and its
 * outputs take the places of the files only if they have the same bytes.
 *
 * Invariant: each file has its name and its bytes all the time. Until then the outputs lie beside them, by hidden names.
 */
import { createHash, randomUUID } from "node:crypto";
import { dirname, join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { FileStatus, Job, LineageInfo } from "../../rpc/protocol/namespace.ts";
import type { WeirClient } from "../client.ts";

/**
 * Where it fails nothing stays recorded, as far as the masters can be reached and no output has taken its place yet.
 * @throws WeirError `JobFailed` when the job fails, or makes other bytes; `Stale` when a file is written meanwhile; `NotSupported` for one
 * that has more than bytes, mode and owner; the reason of `signal`; as `record` and `run` of lineages
 */
export async function adopt(
  client: WeirClient,
  lineage: { inputs: readonly string[]; outputs: readonly string[]; job: Job },
  signal: AbortSignal,
): Promise<LineageInfo> {
  const madeAt = lineage.outputs.map((path) => join(dirname(path), `.weir-trial-${randomUUID()}`));
  const before = await Promise.all(lineage.outputs.map((path) => client.stat(path)));
  for (const [place, { nlink, hasAcl, hasXattrs }] of before.entries()) {
    if (nlink === 1 && hasAcl !== true && hasXattrs !== true) continue;
    const why = "it has further names, attributes or an access control list, which it would lose";
    throw new WeirError("NotSupported", `${recording(lineage.outputs[place]!)}: ${why}`);
  }
  const id = await client.lineages.record({ ...lineage, madeAt });
  try {
    const done = await client.lineages.run(id, signal);
    for (const { path, hash } of done.outputs) {
      if (hash === (await hashOf(client.readFile(path)))) continue;
      throw new WeirError(
        "JobFailed",
        `${recording(path)}: a second run made other bytes, so it depends on more than the bytes of its inputs, such as the time, chance, or what the file had in it before`,
      );
    }
    for (const [place, path] of lineage.outputs.entries()) {
      const { mode, uid, gid } = before[place]!;
      await client.setAttributes(madeAt[place]!, { mode, uid, gid });
      if (!(await isUnchanged(client, path, before[place]!))) {
        throw new WeirError("Stale", `${recording(path)}: somebody has written it meanwhile`);
      }
      await client.rename(madeAt[place]!, path);
    }
    return done;
  } catch (error) {
    await Promise.allSettled(madeAt.map((path) => client.remove(path)));
    await client.lineages.delete(id).catch(() => undefined);
    throw error;
  }
}

/** Whether a path still leads to that version of that file, by the masters' word. */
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
  return `Cannot record how "${path}" is made`;
}

async function hashOf(chunks: AsyncIterable<Uint8Array>): Promise<string> {
  const hash = createHash("sha256");
  for await (const chunk of chunks) hash.update(chunk);
  return hash.digest("hex");
}
