/** The streams, environment and client factory that commands use. Tests supply their own. */
import type { Command, CommandOptions } from "commander";
import type { WeirClient } from "../client/client.ts";
import type { Config } from "../lib/config/config.ts";
import { localUsers, parseCaller } from "./users.ts";
import { findConfig, readConfig } from "../lib/config/find-config.ts";
import { type Output, outputTo } from "./format/output.ts";
import { atPath } from "../lib/error-paths.ts";

export interface CliContext {
  readonly cwd: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
  readonly stdin: AsyncIterable<Uint8Array>;
  readonly stdout: {
    write(data: string | Uint8Array, done?: () => void): unknown;
    isTTY?: boolean;
    fd?: number;
    rows?: number;
  };
  readonly stderr: { write(text: string): unknown; isTTY?: boolean; columns?: number };
  /**
   * Returns an `AbortSignal` that fires on SIGINT, SIGTERM or SIGHUP (or on `signals`). Those
   * signals then no longer end the process.
   */
  interruption(signals?: readonly NodeJS.Signals[]): AbortSignal;
  connect(config: Config): Promise<WeirClient>;
  /** Runs a server or FUSE mount in this process, with the given command-line arguments. */
  runPart(
    part: "master" | "worker" | "gateway" | "fuse" | "kubernetes",
    args: readonly string[],
  ): Promise<void>;
  /** Sets the exit status used if the command does not throw. */
  setExitCode(code: number): void;
}

/** The context of a command that has connected to the cluster. */
export interface Connected {
  readonly client: WeirClient;
  readonly context: CliContext;
  readonly output: Output;
}

/** Options that every command has. */
export interface CommonOptions {
  readonly json?: true;
  readonly config?: string;
  /** The user to act as, for commands that use `withActingAs`. */
  readonly as?: string;
}

export const configOption = [
  "-c, --config <file>",
  "Configuration file (default: $WEIR_CONFIG, or the nearest cluster's)",
] as const;

export const insecureOption = [
  "--insecure",
  "Turn off TLS and authentication: anyone who can reach a port has full access",
] as const;

/** Adds --json and --config to a command. */
export function withCommonOptions(command: Command): Command {
  return command.option("--json", "Print JSON instead of text").option(...configOption);
}

/**
 * Adds the `--as <user>` option. It takes effect only if the command connects with `withClient`.
 */
export function withActingAs(command: Command): Command {
  return command.option(
    "--as <user>",
    "Act as another user (admins only): name, UID, or UID:GID[,GID…]",
  );
}

/**
 * Adds a subcommand with --json and --config. Write its examples without the parent commands (`ls
 * /`, not `weir fs ls /`), which are prepended automatically.
 */
export type AddCommand = (
  name: string,
  description: string,
  examples: readonly string[],
) => Command;

export function commandsBelow(parent: Command, options?: CommandOptions): AddCommand {
  return (name, description, examples) =>
    withCommonOptions(parent.command(name, options))
      .description(description)
      .addHelpText("after", examplesText(parent, examples));
}

/** Adds a command that only groups subcommands. */
export function addGroup(
  parent: Command,
  name: string,
  description: string,
  examples: readonly string[],
): Command {
  const group = parent.command(name).helpCommand(false).description(description);
  return group.addHelpText("after", examplesText(group, examples));
}

export function examplesText(parent: Command, examples: readonly string[]): string {
  return `\nExamples:\n${examples.map((each) => `  $ ${fullName(parent)} ${each}`).join("\n")}`;
}

/** Returns a command as the user types it, such as `weir fs ls`. */
export function fullName(command: Command): string {
  return command.parent === null ? command.name() : `${fullName(command.parent)} ${command.name()}`;
}

/** Writes to standard output and waits, so that a slow reader applies backpressure. */
export function writeStdout(context: CliContext, data: string | Uint8Array): Promise<void> {
  return new Promise((resolve) => void context.stdout.write(data, resolve));
}

export function outputOf(context: CliContext, options: CommonOptions): Output {
  return outputTo(context.stdout, {
    json: options.json === true,
    environment: context.environment,
  });
}

export function configOf(context: CliContext, options: CommonOptions): Config {
  return readConfig(context, findConfig(context, options.config));
}

/** Returns a context for a command that reads each name once, so that a cache only costs memory. */
export function forListing(context: CliContext): CliContext {
  return {
    ...context,
    connect: (config) =>
      context.connect({ ...config, client: { ...config.client, cacheEntries: 1000 } }),
  };
}

/** Runs `use` with a connected client, then closes the client. */
export async function withClient<T>(
  context: CliContext,
  options: CommonOptions,
  use: (client: WeirClient, output: Output) => Promise<T>,
): Promise<T> {
  const caller = options.as === undefined ? undefined : parseCaller(options.as, await localUsers());
  const client = await context.connect(configOf(context, options));
  try {
    const acting = caller === undefined ? client : client.as(caller);
    return await use(acting, outputOf(context, options));
  } catch (error) {
    throw atPath(error);
  } finally {
    await client.close();
  }
}
