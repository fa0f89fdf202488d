/** Asks the supervisor of a mount to replace its serving process. */
import { WeirError } from "../../lib/errors.ts";
import { requestRestart } from "../../lib/os/mount-control.ts";
import { mountAt } from "../../lib/os/mount-table.ts";
import { shellWord } from "../shell-word.ts";
import { listFuseMounts } from "./list.ts";

/**
 * Returns the pid of the new process once it serves the mount at `directory`.
 * @throws WeirError `NotFound`; `NotSupported` for a dead or libfuse mount; `Unavailable`
 */
export async function restartMount(directory: string): Promise<number> {
  const operation = `Cannot restart the mount at "${directory}"`;
  const mount = (await listFuseMounts()).findLast((each) => each.directory === directory);
  const device = mountAt(directory)?.device;
  if (mount === undefined || device === undefined) {
    throw new WeirError(
      "NotFound",
      `${operation}: there is none; \`weir fuse list\` shows all mounts`,
    );
  }
  if (mount.state === "dead" || mount.transport === "native") {
    const reason =
      mount.state === "dead" ? "it is dead" : "the native transport cannot hand it over";
    const hint = `run \`weir fuse umount ${shellWord(directory)}\` and mount again`;
    throw new WeirError("NotSupported", `${operation}: ${reason}; ${hint}`);
  }
  const outcome = await requestRestart(device);
  if ("error" in outcome) throw new WeirError("Unavailable", `${operation}: ${outcome.error}`);
  return outcome.pid;
}
