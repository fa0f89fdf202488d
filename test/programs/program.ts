/** What a program is to who tries it, and where it works. */
import { join } from "node:path";
import { run } from "./run.ts";

export type Transport = "kernel" | "native";

export interface Place {
  /** The program's own, and empty: on a mount, or on a disk of this machine. */
  readonly directory: string;
  /** Another one, always on a disk of this machine. */
  readonly beside: string;
  readonly transport: Transport | "none";
  /** Seconds for what can go on for any time. */
  readonly seconds: number;
  readonly seed: number;
  /** Little is to be done: the tests have no time for more. */
  readonly isShort: boolean;
  /** Kills what serves the directory, and has it served again. */
  readonly restart: () => Promise<void>;
}

export interface Program {
  readonly does: string;
  /** Whether it says the same of every directory: then it is asked about one on a disk, too. */
  readonly isCompared: boolean;
  /** Answers what it saw. @throws Error when something was not as it should be */
  run(place: Place): Promise<string>;
}

/** A script beside this file, which works in the directory of its place and prints what it sees. */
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
