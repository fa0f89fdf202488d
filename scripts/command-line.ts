/** Shared argument parsing and `--help` handling for the development scripts. */
import { parseArgs, type ParseArgsConfig } from "node:util";

/** Prints the error and the usage, and exits with status 64. */
export function refuse(message: string, usage: string): never {
  process.stderr.write(`${message}\n\n${usage}`);
  process.exit(64);
}

/**
 * Parses the command line with `parseArgs`. `--help` and `-h` print the usage and exit with 0.
 * Unknown options and missing values are rejected.
 * @param doing completes "Cannot …" in errors, for example `run a bench`
 */
export function readCommandLine<T extends ParseArgsConfig>(
  operation: string,
  usage: string,
  config: T,
): ReturnType<typeof parseArgs<T>> {
  if (process.argv.slice(2).some((word) => word === "--help" || word === "-h")) {
    process.stdout.write(usage);
    process.exit(0);
  }
  try {
    return parseArgs(config);
  } catch (error) {
    const [sentence] = (error as Error).message.split(/\.?(?:\s*\n|\. |$)/);
    return refuse(`Cannot ${operation}: ${sentence!}`, usage);
  }
}
