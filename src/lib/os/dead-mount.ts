/** Detects mounts whose server has died. Probes from a child process, since a mount can hang. */
import { runMountTool } from "./mount-tool.ts";

/** Exit status of the child for a mount whose server is gone (ENOTCONN, ECONNABORTED). */
const deadStatus = 10;
/** Uses statfs, which always reaches the server. stat could be served from the kernel's cache. */
const script = `try { require("node:fs").statfsSync(process.argv[1]) } catch (error) {
  process.exit(["ENOTCONN", "ECONNABORTED"].includes(error.code) ? ${deadStatus} : 0) }`;

/** Returns whether a mount is disconnected. Hanging or inaccessible mounts are not dead. */
export async function isDeadMount(directory: string): Promise<boolean> {
  return (await probeMount(directory)) === "dead";
}

export async function probeMount(directory: string): Promise<"running" | "unresponsive" | "dead"> {
  const status = await runMountTool(process.execPath, ["-e", script, directory]);
  if (status === deadStatus) return "dead";
  return status === 0 ? "running" : "unresponsive";
}
