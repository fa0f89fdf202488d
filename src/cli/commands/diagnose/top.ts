/** `weir top`: the users and paths that use the cache the most, like top(1). */
import { type Command, InvalidArgumentError, Option } from "commander";
import { topOf } from "../../../api/cache.ts";
import type { Top, TopRow } from "../../../api/schemas/cache.ts";
import type { WeirClient } from "../../../client/client.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { sleep } from "../../../lib/clock.ts";
import { hasCode } from "../../../lib/errors.ts";
import { printableLayout } from "../../../lib/printable.ts";
import { spanText } from "../../../lib/units.ts";
import { maxTopRows, maxWindowMs } from "../../../rpc/protocol/master/monitoring.ts";
import { withPaths } from "../../attempt.ts";
import { type CliContext, type CommonOptions, commandsBelow, withActingAs } from "../../context.ts";
import { countText, type Output, printResult, table } from "../../format/output.ts";
import { integerUpTo, parseDuration, parseNumber } from "../../format/units.ts";
import { parsePath } from "../../paths.ts";
import { localUserNames } from "../../users.ts";

const refreshMs = 2000;
const screen = {
  /** Switches to the alternate screen, and cuts long lines instead of wrapping them. */
  enter: "\u001b[?1049h\u001b[?7l",
  leave: "\u001b[?7h\u001b[?1049l",
  clear: "\u001b[H\u001b[2J",
};

const columns = {
  read: "readBytes",
  written: "writtenBytes",
  missed: "missBytes",
  gets: "fetchRequests",
  occupied: "occupiedBytes",
} as const;

const legend = `
Columns:
  READ, WRITTEN   Bytes of clients and jobs, without the page cache. Passthrough counts whole files.
  MISSED          Bytes that were fetched from the UFS for readers
  GETS            Read requests to the UFS. Those of pins and loads count for the file's owner.
  OCCUPIED        Bytes in the workers' tiers now, with all replicas. The user is the file's owner.

Where many files are in use, the figures are estimates from a sample.
On a terminal, the tables are updated until Ctrl-C.`;

interface TopOptions extends CommonOptions {
  readonly depth: number;
  readonly window?: number;
  readonly limit?: number;
  readonly sort?: keyof typeof columns;
  readonly once?: true;
}

export function registerTop(program: Command, context: CliContext): void {
  const command = commandsBelow(program)(
    "top [path]",
    "Show the users and paths that read, write, miss and occupy the most",
    ["top", "top /data --depth 1 --sort missed", "top --window 5min --json"],
  );
  withActingAs(command)
    .option("-d, --depth <levels>", "Sum up at this depth below the path", parseNumber, 2)
    .option("--window <duration>", "Look back this far, up to 5min (default: 1min)", parseWindow)
    .option("-n, --limit <rows>", "Rows of each table (default: 10)", integerUpTo(maxTopRows))
    .addOption(new Option("--sort <column>", "Order by one column").choices(Object.keys(columns)))
    .option("--once", "Print once, also on a terminal")
    .addHelpText("after", legend)
    .action((given: string | undefined, options: TopOptions) =>
      withPaths(context, options, ["show", given ?? "/"], async (client, output) => {
        const { depth, window: windowMs, limit, sort, once } = options;
        const isLive =
          output.isTerminal && !output.json && !once && context.environment["TERM"] !== "dumb";
        const path = parsePath(given ?? "/");
        // Two headings, and a few lines for notes.
        const fitting = () => Math.max(1, Math.min(10, ((context.stdout.rows ?? 40) - 7) >> 1));
        const fetch = async (signal?: AbortSignal) => {
          const rows = limit ?? (isLive ? fitting() : undefined);
          const request = { depth, windowMs, limit: rows, sortBy: sort && columns[sort], signal };
          return topOf(await client.cache.top(path, request));
        };
        const [first, names] = await Promise.all([fetch(), userNames(client)]);
        if (!isLive) printResult(output, first, (top) => textOf(top, names));
        else {
          const next = async (signal: AbortSignal) => textOf(await fetch(signal), names);
          // A wait for a leader would leave old figures on the screen.
          client.waitOutOutages(0);
          await showLive(output, textOf(first, names), next, context.interruption());
        }
      }),
    );
}

function parseWindow(text: string): number {
  const windowMs = parseDuration(text);
  if (windowMs <= maxWindowMs) return windowMs;
  throw new InvalidArgumentError(
    `expected at most ${spanText(maxWindowMs)}; the metrics go further back`,
  );
}

async function showLive(
  output: Output,
  first: string,
  next: (signal: AbortSignal) => Promise<string>,
  signal: AbortSignal,
): Promise<void> {
  output.write(screen.enter);
  try {
    for (let text = first; ;) {
      output.write(screen.clear + printableLayout(text));
      await sleep(refreshMs, signal);
      text = await next(signal).catch((error: unknown) => {
        if (!hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader")) throw error;
        return "Waiting for a leader; see weir doctor";
      });
    }
  } catch (error) {
    if (!signal.aborted) throw error;
  } finally {
    output.write(screen.leave);
  }
}

/** The cluster's names win over this machine's. Only an administrator may list them all. */
async function userNames(client: WeirClient): Promise<Map<number, string>> {
  const known = await client.users.list().catch(async () => {
    const { name, user } = await client.users.whoami();
    return user === undefined ? [] : [{ name, uid: user.uid }];
  });
  return new Map([
    ...(await localUserNames()),
    ...known.map(({ uid, name }) => [uid, name] as const),
  ]);
}

function textOf(top: Top, names: ReadonlyMap<number, string>): string {
  const headings = Object.keys(columns).map((each) => each.toUpperCase());
  const cellsOf = (row: TopRow) =>
    Object.values(columns).map((key) =>
      (key === "fetchRequests" ? countText : bytesText)(row[key]),
    );
  const nameOf = (uid: number | undefined) =>
    uid === undefined ? (top.allUsers ? "(unknown)" : "(others)") : (names.get(uid) ?? `${uid}`);
  const users = top.users.map((row) => [...cellsOf(row), nameOf(row.uid)]);
  const paths = top.paths.map((row) => [...cellsOf(row), row.path ?? "(deleted)"]);
  const [read, written, missed, , occupied] = cellsOf(top.total);
  return [
    `Last ${spanText(top.windowMs)}: ${read} read, ${written} written, ${missed} missed. ${occupied} occupied.\n`,
    table([...headings, "USER"], users),
    table([...headings, "PATH"], paths),
    ...top.unresponsiveWorkers.map((id) => `OCCUPIED lacks worker ${id}, which has not answered`),
  ].join("\n");
}
