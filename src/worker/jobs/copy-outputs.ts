/** Produces a job's outputs by copying those of an earlier run, instead of running the job. */
import { mkdir, open, symlink } from "node:fs/promises";
import { WeirError } from "../../lib/errors.ts";
import type { JobFile } from "../../lineage/runner.ts";
import type { StoredFile } from "../../rpc/protocol/lineage/job-files.ts";
import type { RunJobTask } from "../../rpc/protocol/tasks.ts";
import { joinPath, latin1Of, textOf } from "../../ufs/paths.ts";
import type { AttemptLeader } from "./attempt-leader.ts";
import { inLanes } from "./lanes.ts";
import { type FileSources, readAll } from "./inputs/input-reader.ts";
import { fill } from "./stage-inputs.ts";

interface Sources extends FileSources {
  readonly leader: Pick<AttemptLeader, "sourceFiles">;
}

/** Writes the earlier run's outputs to the local paths at which the job would create its own. */
export async function copyOutputs(locations: readonly JobFile[], sources: Sources): Promise<void> {
  const links: { at: Buffer; target: Buffer }[] = [];
  async function* files() {
    for (const [output, location] of locations.entries()) {
      const root = latin1Of(location.path);
      for await (const { path, layout, target } of sources.leader.sourceFiles(output)) {
        const at = Buffer.from(path === "" ? root : joinPath(root, path), "latin1");
        if (target !== undefined) links.push({ at, target: Buffer.from(target, "latin1") });
        else if (layout === undefined) await mkdir(at, { mode: 0o700 });
        else yield { file: await open(at, "wx", 0o600), layout };
      }
    }
  }
  await inLanes(files(), ({ file, layout }) => fill(file, readAll(layout, sources)));
  // Links come last, so that nothing is written through one.
  for (const { at, target } of links) await symlink(target, at);
}

/** @throws WeirError `Corrupt` unless the copies have the hashes that the earlier run recorded */
export function requireSameOutputs({ outputs, copies }: RunJobTask, stored: readonly StoredFile[]) {
  const changed = outputs.find((_, index) => stored[index]!.hash !== copies![index]);
  if (changed === undefined) return;
  const reason = "the kept copy was changed in the UFS";
  throw new WeirError("Corrupt", `Cannot restore "${textOf(changed.path)}": ${reason}`);
}
