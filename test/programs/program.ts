/** The interface of a test program and its working environment. */
import { join } from "node:path";
import { run } from "./run.ts";

export type Transport = "kernel" | "native";

export interface Place {
  /** An empty working directory, on a mount or on local disk. */
  readonly directory: string;
  /** A second directory, always on local disk. */
  readonly beside: string;
  readonly transport: Transport | "none";
  /** Duration for programs that run for a set time. */
  readonly seconds: number;
  readonly seed: number;
  /** Whether to use the reduced workload of the test suite. */
  readonly isShort: boolean;
  /** Kills and restarts the mount process that serves the directory. */
  readonly restart: () => Promise<void>;
}

export interface Program {
  readonly does: string;
  /** Whether the output is deterministic and is compared with a run on local disk. */
  readonly isCompared: boolean;
  /** Returns the program's output. @throws Error if a check fails */
  run(place: Place): Promise<string>;
}

/** Wraps a script that runs in the working directory and prints its observations. */
export function script(name: string, does: string): Program {
  const program = name.endsWith(".py") ? ["python3"] : ["bash", "-eu", "-o", "pipefail"];
  const path = join(import.meta.dirname, "scripts", name);
  return {
    does,
    isCompared: true,
    run: (place) => {
      return run([...program, path], place.directory, {
        LC_ALL: "C.UTF-8",
        REPOSITORY: join(import.meta.dirname, "../.."),
        BESIDE: place.beside,
        TRANSPORT: place.transport,
        SHORT: place.isShort ? "1" : "",
      });
    },
  };
}
