/** Measures the progress of work that several commands wait for. Paths are latin1 strings. */
import type { WeirClient } from "../../client/client.ts";
import type { Task } from "./progress.ts";

/** Reads the files below `paths`. The total is unknown until their metadata is loaded. */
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

/** Visits each file and directory below `path`. */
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

/** Waits for write-back below `path`. A file counts once its upload is complete. */
export function persistingTask(client: WeirClient, path: string): Task {
  return {
    label: "Persisting",
    unit: "bytes",
    poll: async (progress) => {
      progress.remaining((await client.policies.usage(path)).usage.unpersistedBytes);
    },
  };
}
