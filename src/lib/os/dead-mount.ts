/** Whether the server of a mount is gone: asked in a child, which can be killed when the mount does not answer. */
import { runMountTool } from "./mount-tool.ts";

/** Exit status of the child for a mount whose server is gone (ENOTCONN, ECONNABORTED). */
const deadStatus = 10;
/** Of a directory the kernel may know for a while yet what its server said last: how much room there is it always asks. */
const script = `try { require("node:fs").statfsSync(process.argv[1]) } catch (error) {
  process.exit(["ENOTCONN", "ECONNABORTED"].includes(error.code) ? ${String(deadStatus)} : 0) }`;

/** A mount that hangs is not dead, nor is one that this user may not look at. */
export async function isDeadMount(directory: string): Promise<boolean> {
  return (await runMountTool(process.execPath, ["-e", script, directory])) === deadStatus;
}

/** False for a mount that is dead, and for one that hangs. */
export async function isAnsweringMount(directory: string): Promise<boolean> {
  return (await runMountTool(process.execPath, ["-e", script, directory])) === 0;
}
