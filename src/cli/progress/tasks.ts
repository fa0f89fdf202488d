/** Progress bar definitions shared by several CLI commands. Paths are latin1 strings. */
import type { WeirClient } from "../../client/client.ts";
import type { Task } from "./progress.ts";

/**
 * Returns a progress bar for reading the files below `paths`. Its total is unknown until their
 * metadata has been loaded from the UFS.
 */
export function readingTask(label: string, client: WeirClient, paths: () => string[]): Task {
  const total = async () => {
    let bytes = 0;
    for (const path of paths()) {
      const { usage, complete } = await client.policies.usage(path);
      if (!complete) return undefined;
      bytes += usage.bytes;
    }
    return bytes;
  };
  return { label, unit: "bytes", total };
}

/** Returns a progress bar for visiting each file and directory below `path`. */
export function walkingTask(label: string, client: WeirClient, path: string): Task {
  const total = async () => {
    const { usage, complete } = await client.policies.usage(path);
    return complete ? usage.files + usage.directories : undefined;
  };
  return { label, unit: "entries", total };
}

export function removingTask(client: WeirClient, path: string): Task {
  return {
    label: "Removing",
    unit: "entries",
    poll: async (progress) => {
      const { usage } = await client.policies.usage(path);
      progress.remaining(usage.files + usage.directories);
    },
  };
}

/**
 * Returns a progress bar for write-back below `path`. It advances when a file is fully uploaded.
 */
export function persistingTask(client: WeirClient, path: string): Task {
  return {
    label: "Persisting",
    unit: "bytes",
    poll: async (progress) => {
      progress.remaining((await client.policies.usage(path)).usage.unpersistedBytes);
      await explainingWriteback(client, path)(progress);
    },
  };
}

/** Returns a `poll` function that shows what the write-back below `path` waits for. */
export function explainingWriteback(client: WeirClient, path: string): NonNullable<Task["poll"]> {
  return async (progress) => progress.waitsFor(await client.writeback.waitsFor(path));
}
