/** Commands on the engine that `scripts/docker-engine.sh run` provides. */
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import type { Cluster } from "../../../src/api/schemas/cluster.ts";
import { eventually } from "../../support/eventually.ts";
import { pageBlocks } from "../../support/page-commands.ts";

export const image = "weir:deployment-test";

/** Returns a command's trimmed output. @throws Error with all output if it fails */
export async function run(
  [program, ...args]: readonly string[],
  environment: Readonly<Record<string, string>> = {},
): Promise<string> {
  const options = { env: { ...process.env, ...environment }, maxBuffer: 2 ** 26 };
  const { stdout } = await promisify(execFile)(program!, args, options).catch((cause: unknown) => {
    throw new Error(`${String(cause)}\n${(cause as { stdout?: string }).stdout?.slice(-4000)}`);
  });
  return stdout.trim();
}

export function docker(...args: string[]): Promise<string> {
  return run(["docker", ...args]);
}

/** Runs a shell script in a container. */
export function shell(container: string, script: string): Promise<string> {
  return docker("exec", container, "sh", "-ec", script);
}

/** Polls slowly, because every probe starts a process. */
export function until<T>(what: string, probe: () => Promise<T>) {
  return eventually(what, probe, 180_000, 2000);
}

/** Returns the cluster's status, even if it has problems. */
export async function statusIn(container: string): Promise<Cluster> {
  return JSON.parse(await shell(container, "weir status --json || true")) as Cluster;
}

/** Returns the first code block of a language in a page of docs/operations. */
export function example(page: string, language: string): string {
  return pageBlocks(`operations/${page}.md`).find((block) => block.language === language)!.code;
}
