/**
 * The part of the "pipeline" workload that replaces one directory output again and again while
 * clients list it. Every listing must show exactly one complete generation.
 */
import { text } from "node:stream/consumers";
import type { WeirClient } from "../../src/client/client.ts";
import { undefinedOn, WeirError } from "../../src/lib/errors.ts";

const path = "/generation";
/** More than are staged in one batch, so that publishing takes several commands. */
const fileCount = 300;
const firstTag = "first";
export const whole = "whole";

/** Returns the file names of a generation. Each file contains its own name. */
export function namesOf(generation: string): string[] {
  return Array.from({ length: fileCount }, (_, i) => `${generation}-${i}`);
}

/** Returns `whole` if the names are one complete generation, and otherwise describes them. */
export function describeListing(names: readonly string[]): string {
  const generations = [...new Set(names.map((name) => name.split("-")[0]!))];
  const wanted = namesOf(generations[0] ?? "");
  if (names.toSorted().join() === wanted.sort().join()) return whole;
  return `${names.length} of ${fileCount} files, from generations [${generations.join()}]`;
}

/** Records and runs the job's first version, or a version that replaces the published one. */
export async function publish(client: WeirClient, generation: number): Promise<void> {
  const script = 'cd "$WEIR_OUT_0"; for name; do printf %s "$name" > "$name"; done';
  const argv = [script, ...namesOf(String(generation))];
  // Only the outputs of lazy jobs are lost with one worker.
  const checkpoint: "eager" | "lazy" = generation % 3 === 1 ? "eager" : "lazy";
  const job = {
    argv,
    checkpoint,
    shell: true,
    environment: {},
    timeoutMs: 60_000,
    captureStdout: false,
  };
  const version = generation === 0 ? {} : { replaces: (await client.stat(path)).lineageId! };
  const id = await client.lineages.record({ inputs: [], outputs: [`${path}/`], job, ...version });
  await client.lineages.run(id);
}

/** Tags the published generation, so that its files are kept when later ones replace it. */
export async function keepFirst(client: WeirClient): Promise<void> {
  await client.runs.tag((await client.stat(path)).lineageId!, firstTag);
}

/** Checks out the tagged generation. Returns `whole` if exactly its files are back. */
export async function restoreFirst(client: WeirClient): Promise<string> {
  await client.runs.checkout(firstTag);
  const seen = await observe(client, true);
  const isFirst = await client.stat(`${path}/0-0`).catch(undefinedOn("NotFound"));
  return isFirst === undefined ? "another generation than the tagged one" : seen;
}

/**
 * Lists the directory and returns `describeListing`. With `readsFiles`, also checks the content.
 * As after a rename and `rm -r`, a replaced directory empties, so a listing that overlaps a
 * replacement is repeated.
 */
export async function observe(client: WeirClient, readsFiles: boolean): Promise<string> {
  for (;;) {
    const { inode } = await client.stat(path);
    const seen = await inspect(client, readsFiles).catch((error: unknown) => {
      if (error instanceof WeirError) return error;
      throw error;
    });
    if ((await client.stat(path)).inode !== inode) continue;
    if (typeof seen === "string") return seen;
    throw seen;
  }
}

async function inspect(client: WeirClient, readsFiles: boolean): Promise<string> {
  const names: string[] = [];
  for await (const { name, status } of client.list(path)) {
    const isIntact = readsFiles
      ? (await text(client.readFile(`${path}/${name}`))) === name
      : status.size === name.length;
    if (isIntact) names.push(name);
  }
  return describeListing(names);
}
