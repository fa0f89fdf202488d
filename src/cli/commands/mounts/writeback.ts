/** `weir writeback ls`: changes that stores have yet to see, and what becomes of those that they refuse. */
import type { Command } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { WritebackOpId } from "../../../lib/ids.ts";
import type { WritebackEntry } from "../../../rpc/protocol/master-api.ts";
import { type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { eachInTurn } from "../../each-path.ts";
import { answer, countOf, durationText, table } from "../../output.ts";
import { parsePath, showPath } from "../../paths.ts";

type FsCommand = (name: string, description: string, examples: readonly string[]) => Command;

/** Most that are shown or decided on at once. */
const longestList = 100_000;

export function registerWriteback(command: FsCommand, context: CliContext): void {
  command("writeback", "list the changes that stores have not seen yet, oldest first", [
    "writeback",
    "effects --failed",
    "effects --json | jq '.[] | select(.attempts > 0)'",
  ])
    .option("--failed", "only those that were given up: they wait for effects-retry or -discard")
    .action((options: CommonOptions & { failed?: true }) =>
      withClient(context, options, async (client, output) => {
        const found = await writebackEntriesOf(client, options.failed === true);
        answer(output, found.map(shown), (all) =>
          table(
            ["ID", "CHANGE", "PATH", "STATE", "ATTEMPTS", "AGE", "ERROR"],
            all.map(({ op, kind, path, to, state, attempts, ageMs, error }) => [
              op,
              kind,
              to === undefined ? path : `${path} → ${to}`,
              state,
              attempts,
              ageMs === undefined ? "" : durationText(ageMs),
              error ?? "",
            ]),
          ),
        );
      }),
    );
  registerDecision(command, context, {
    name: "effects-retry [id...]",
    description: "try changes again that were given up, once their reason is gone",
    examples: ["effects-retry 17 18", "effects-retry --all"],
    verb: "retry",
    done: "tried again",
    decide: (client, ops) => client.writeback.retry(ops),
  });
  registerDecision(command, context, {
    name: "effects-discard [id...]",
    description:
      "forget changes that were given up: the store keeps what it has; a refused rename gets the name weir-renamed-N",
    examples: ["effects-discard 17", "effects-discard --all"],
    verb: "discard",
    done: "discarded",
    decide: (client, ops) => client.writeback.discard(ops),
  });
  registerConflicts(command, context);
  command(
    "revert <path>",
    "return a file to its version in the UFS; newer content is kept as NAME.partial-N",
    ["revert /data/model.ckpt"],
  ).action((path: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const isDone = await client.writeback.revert(parsePath(path));
      answer(output, { path, isDone }, () =>
        isDone
          ? `${path} has its UFS version; weir fs conflicts lists any newer content`
          : `${path} returns to its UFS version after earlier write-back; see weir writeback ls`,
      );
    }),
  );
}

function registerConflicts(command: FsCommand, context: CliContext): void {
  command("conflicts", "list conflict copies, partial files and changes that a UFS did not get", [
    "conflicts",
    "conflicts --dismiss",
  ])
    .option("--dismiss", "stop reporting the listed conflicts; conflict copies are kept")
    .action((options: CommonOptions & { dismiss?: true }) =>
      withClient(context, options, async (client, output) => {
        const found = await client.writeback.conflicts();
        if (options.dismiss === true) await client.writeback.dismiss(found);
        const rows = found.map(({ kind, path, detail, at }) => {
          return { kind, path: showPath(path), detail, at: new Date(at.sec * 1000).toISOString() };
        });
        answer(output, rows, (all) =>
          table(
            ["PATH", "TIME", "DETAIL"],
            all.map(({ path, at, detail }) => [path, at, detail]),
          ),
        );
      }),
    );
}

function registerDecision(
  command: FsCommand,
  context: CliContext,
  params: {
    readonly name: string;
    readonly description: string;
    readonly examples: readonly string[];
    readonly verb: string;
    readonly done: string;
    readonly decide: (client: WeirClient, ops: readonly WritebackOpId[]) => Promise<void>;
  },
): void {
  command(params.name, params.description, params.examples)
    .option("--all", "all that were given up")
    .action((ids: string[], options: CommonOptions & { all?: true }) =>
      withClient(context, options, async (client, output) => {
        const all = options.all === true;
        if (all === ids.length > 0) {
          throw new WeirError(
            "InvalidArgument",
            `Cannot ${params.verb} changes: wanted ids as "weir writeback ls --failed" shows them, or --all`,
          );
        }
        const ops = all
          ? (await writebackEntriesOf(client, true)).map(({ op }) => op)
          : ids.map((id) => parseOp(id, params.verb));
        const deciding = (op: WritebackOpId) => ({ verb: params.verb, subjects: [String(op)] });
        await eachInTurn(context, ops, deciding, (op) => params.decide(client, [op]));
        answer(output, { ops }, () => `${countOf(ops.length, "change")} ${params.done}`);
      }),
    );
}

async function writebackEntriesOf(
  client: WeirClient,
  onlyFailed: boolean,
): Promise<WritebackEntry[]> {
  const found: WritebackEntry[] = [];
  for await (const each of client.writeback.all({ onlyFailed })) {
    if (found.push(each) >= longestList) break;
  }
  return found;
}

/** With paths from the root of the namespace. */
function shown({ mount, path, to, ...rest }: WritebackEntry) {
  const at = (below: string) => showPath(mount === "/" ? `/${below}` : `${mount}/${below}`);
  return { ...rest, path: at(path), to: to === undefined ? undefined : at(to) };
}

function parseOp(text: string, verb: string): WritebackOpId {
  const op = Number(text);
  if (Number.isSafeInteger(op) && op > 0) return op as WritebackOpId;
  throw new WeirError(
    "InvalidArgument",
    `Cannot ${verb} "${text}": wanted an id as "weir writeback ls --failed" shows it`,
  );
}
