/** `weir writeback`: pending and failed UFS changes, and conflicts with changes in the UFS. */
import type { Command } from "commander";
import { changesOf, conflictOf } from "../../../api/storage.ts";
import type { WritebackOperation } from "../../../api/schemas/writeback.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { WritebackOpId } from "../../../lib/ids.ts";
import { durationText } from "../../../lib/units.ts";
import {
  type CliContext,
  type CommonOptions,
  commandsBelow,
  withActingAs,
  withClient,
  type AddCommand,
  addGroup,
} from "../../context.ts";
import { printResult, countOf } from "../../format/output.ts";
import { parsePath } from "../../paths.ts";
import { forEachOperand, withPaths } from "../../attempt.ts";
import { printTable } from "../../format/listing.ts";
import { quoteName } from "../../../lib/printable.ts";
import { batchesFrom } from "../../../lib/collections/batches.ts";
import { atPath } from "../../../lib/error-paths.ts";

export function registerWriteback(program: Command, context: CliContext): void {
  const writeback = addGroup(
    program,
    "writeback",
    "List, retry or discard changes that have not reached the UFS yet, and resolve conflicts",
    ["--failed", "retry --all"],
  );
  const command: AddCommand = (name, ...rest) =>
    withActingAs(commandsBelow(writeback, { isDefault: name.startsWith("ls ") })(name, ...rest));
  // Reject a misspelled subcommand here. Commander would treat it as an extra argument of the
  // default subcommand, `ls`, and report a misleading error.
  writeback.hook("preSubcommand", (_, chosen) => {
    const [word] = writeback.args;
    if (word === undefined || word.startsWith("-") || word === chosen.name()) return;
    // A path can only be meant for `ls`.
    if (word.startsWith("/")) return;
    const names = writeback.commands.map((each) => each.name()).join(", ");
    writeback.error(`unknown command '${word}', expected one of ${names}`);
  });
  command("ls [path]", "List pending write-back, oldest first, and what it waits for (default)", [
    "ls",
    "ls /data/model.ckpt",
    "ls --failed",
    "ls --json | jq '.[] | select(.attempts > 0)'",
  ])
    .addHelpText(
      "after",
      "\nWith a path, any user may list the changes at or below it, and files that are not queued are shown too.",
    )
    .option("--failed", "List only failed operations, which must be retried or discarded")
    .action((given: string | undefined, options: CommonOptions & { failed?: true }) =>
      withClient(context, options, async (client, output) => {
        const path = given === undefined ? undefined : parsePath(given);
        const pages = client.writeback.pages({ onlyFailed: options.failed === true, path });
        const changes = async function* () {
          try {
            for await (const page of pages) yield* changesOf(page);
          } catch (error) {
            throw atPath(error, path);
          }
        };
        await printTable(output, changes(), {
          headings: ["ID", "OPERATION", "PATH", "STATE", "ATTEMPTS", "AGE", "REASON", "ERROR"],
          rows: (change) => [rowOf(change)],
        });
      }),
    );
  registerRetryOrDiscard(command, context, {
    description: "Retry failed operations after you have fixed the cause",
    examples: ["retry 17 18", "retry --all"],
    verb: "retry",
    done: "retried",
  });
  registerRetryOrDiscard(command, context, {
    description:
      "Discard failed operations without applying them to the UFS. A file whose new name the UFS rejected is renamed to weir-renamed-N",
    examples: ["discard 17", "discard --all"],
    verb: "discard",
    done: "discarded",
  });
  registerConflicts(command, context);
}

function rowOf({ id, kind, path, to, state, attempts, ageMs, detail, error }: WritebackOperation) {
  return [
    id ?? "-",
    kind,
    to === undefined ? path : `${quoteName(path)} → ${quoteName(to)}`,
    state,
    attempts,
    ageMs === undefined ? "" : durationText(ageMs),
    detail,
    error ?? "",
  ];
}

function registerConflicts(command: AddCommand, context: CliContext): void {
  command(
    "revert <path>",
    "Revert a file to its version in the UFS; newer content is kept as .NAME.partial-N",
    ["revert /data/model.ckpt"],
  ).action((path: string, options: CommonOptions) =>
    withPaths(context, options, ["revert", path], async (client, output) => {
      const reverted = await client.writeback.revert(parsePath(path));
      printResult(output, { finished: reverted }, () =>
        reverted
          ? `${quoteName(path)} has its UFS version; weir writeback conflicts lists any newer content`
          : `${quoteName(path)} returns to its UFS version after earlier write-back; see weir writeback ls`,
      );
    }),
  );
  command(
    "conflicts",
    "List write-back conflicts: copies of files changed both in Weir and in the UFS, partial files kept by a revert, and changes that were not applied",
    ["conflicts", "conflicts --dismiss"],
  )
    .option("--dismiss", "Stop reporting the listed conflicts; conflict copies are kept")
    .action((options: CommonOptions & { dismiss?: true }) =>
      withClient(context, options, async (client, output) => {
        const conflicts = async function* () {
          for await (const batch of batchesFrom(client.writeback.allConflicts(), 1000)) {
            if (options.dismiss === true) await client.writeback.dismiss(batch);
            yield* batch.map(conflictOf);
          }
        };
        await printTable(output, conflicts(), {
          headings: ["PATH", "TIME", "DETAIL"],
          rows: ({ path, atMs, detail }) => [[path, new Date(atMs).toISOString(), detail]],
        });
      }),
    );
}

function registerRetryOrDiscard(
  command: AddCommand,
  context: CliContext,
  params: {
    readonly description: string;
    readonly examples: readonly string[];
    readonly verb: "retry" | "discard";
    readonly done: string;
  },
): void {
  command(`${params.verb} [id...]`, params.description, params.examples)
    .option("--all", "Select all failed operations")
    .action((ids: string[], options: CommonOptions & { all?: true }) =>
      withClient(context, options, async (client, output) => {
        const all = options.all === true;
        if (all === ids.length > 0) {
          throw new WeirError(
            "InvalidArgument",
            `Cannot ${params.verb} operations: expected ids from "weir writeback ls --failed", or --all`,
          );
        }
        const ops = all
          ? await Array.fromAsync(client.writeback.all({ onlyFailed: true }), ({ op }) => op)
          : ids.map((id) => parseOp(id, params.verb));
        const deciding = (op: WritebackOpId) => [params.verb, String(op)] as const;
        await forEachOperand(context, ops, deciding, (op) => client.writeback[params.verb]([op]));
        printResult(
          output,
          { count: ops.length },
          ({ count }) => `${countOf(count, "operation")} ${params.done}`,
        );
      }),
    );
}

function parseOp(text: string, verb: string): WritebackOpId {
  const op = Number(text);
  if (Number.isSafeInteger(op) && op > 0) return op as WritebackOpId;
  throw new WeirError(
    "InvalidArgument",
    `Cannot ${verb} "${text}": expected an id from "weir writeback ls --failed"`,
  );
}
