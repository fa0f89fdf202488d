/** What is wrong with a job that is to be recorded, wherever it will run. Pure: the state asks, too. */
import type { Job } from "./namespace.ts";

const maxLabels = 64;
const maxAttempts = 100;
/** Below that the kernel holds nobody to it, or nothing can begin. */
const minCpuMillis = 10;
const minMemoryBytes = 1024 * 1024;

/** Undefined: nothing. */
export function validateJob({
  argv,
  shell,
  directory,
  mount,
  labels,
  attempts,
  cpuMillis = minCpuMillis,
  memoryBytes = minMemoryBytes,
}: Job): string | undefined {
  // `${in}` is a variable of the shell's.
  const placeholder = shell === true ? /(?<!\$)\{(in|out)(?::(\d+))?\}/.exec(argv[0] ?? "") : null;
  if (placeholder !== null) {
    const [found, side = "in", place = "0"] = placeholder;
    return `a text for the shell has "${found}", wanted "$WEIR_${side.toUpperCase()}_${place}" in double quotes`;
  }
  if (directory !== undefined && !isBelow(directory)) {
    return `the directory of the job is "${directory}", wanted a path below that of its attempt, such as "build/parts"`;
  }
  if (mount?.point.startsWith("/") === false) {
    return `the mount point of the job is "${mount.point}", wanted an absolute path`;
  }
  if (attempts !== undefined && (attempts < 1 || attempts > maxAttempts)) {
    return `the job may be tried ${attempts} times, wanted 1 to ${maxAttempts}`;
  }
  if (cpuMillis < minCpuMillis)
    return `the job may take ${cpuMillis} / 1000 of a processor, wanted 10 or more`;
  if (memoryBytes < minMemoryBytes) {
    return `the job may take ${memoryBytes} bytes of memory, wanted 1 MiB or more`;
  }
  const keys = Object.keys(labels ?? {});
  if (keys.length > maxLabels) return `the job has ${keys.length} labels, wanted ${maxLabels}`;
  return keys.includes("") ? "a label of the job has no name" : undefined;
}

/** Whether a path leads to something below where it begins. */
function isBelow(path: string): boolean {
  return !path.includes("\0") && path.split("/").every((name) => name !== "" && name !== "..");
}
