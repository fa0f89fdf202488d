/** Runs a server that chooses its own port and prints it. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

export interface AnnouncingServer {
  readonly address: string;
  close(): Promise<void>;
}

/**
 * Starts a command in a temporary directory, and waits until its output matches `announcement`,
 * whose first group is the address. The server is killed if this process dies.
 */
export async function startServer(
  command: readonly string[],
  announcement: RegExp,
  environment: Record<string, string> = {},
): Promise<AnnouncingServer> {
  const cwd = await mkdtemp(join(tmpdir(), "weir-server-"));
  const env = { ...process.env, ...environment };
  const child = spawn("setpriv", ["--pdeathsig", "KILL", ...command], { cwd, env });
  const ended = once(child, "close").then(() => rm(cwd, { recursive: true, force: true }));
  const address = await new Promise<string>((resolve, reject) => {
    let output = "";
    const onData = (chunk: Buffer) => {
      output = output.slice(-10_000) + chunk.toString();
      const found = announcement.exec(output);
      if (found !== null) resolve(found[1]!);
    };
    child.stdout.on("data", onData);
    child.stderr.on("data", onData);
    ended.then(() => reject(new Error(`Cannot start ${command[0]}: ${output}`)), reject);
  });
  const close = () => {
    child.kill("SIGKILL");
    return ended;
  };
  return { address, close };
}
