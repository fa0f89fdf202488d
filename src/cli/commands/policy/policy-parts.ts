/** Options for the policies that have several fields: quota, replication and owner. */
import type { Command } from "commander";
import { parseMode, parseNumber } from "../../format/units.ts";

/** Extends a parser to accept `none`. */
export function orNone(parse: (text: string) => number): (text: string) => number | "none" {
  return (text) => (text === "none" ? text : parse(text));
}

export interface OwnerOptions {
  readonly uid?: number | "none";
  readonly gid?: number | "none";
  readonly mode?: number | "none";
  readonly umask?: number | "none";
}

export function withOwnerOptions(command: Command): Command {
  return command
    .option("--uid <uid>", "Owner of new files; none removes the setting", orNone(parseNumber))
    .option("--gid <gid>", "Group of new files; none removes the setting", orNone(parseNumber))
    .option(
      "--mode <bits>",
      "Mode bits to set on new files; none removes the setting",
      orNone(parseMode),
    )
    .option(
      "--umask <bits>",
      "Mode bits to clear on new files; none removes the setting",
      orNone(parseMode),
    );
}
