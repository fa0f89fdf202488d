/** `weir journal`: tools for the journal of a stopped master. */
import { resolve } from "node:path";
import { type Command, Option } from "commander";
import { openStoppedJournal, verifyJournal } from "../../../journal/inspect.ts";
import {
  type JournalSummary,
  type ReadableLog,
  readLog,
  type Span,
} from "../../../journal/summary.ts";
import { exitCodeOf, toWeirError } from "../../../lib/errors.ts";
import { decode } from "../../../lib/codec/schema.ts";
import { entryPayload } from "../../../rpc/protocol/commands.ts";
import { payloadWithoutCredentials } from "../../../rpc/protocol/credentials.ts";
import {
  type CliContext,
  type CommonOptions,
  outputOf,
  addGroup,
  examplesText,
  writeStdout,
} from "../../context.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { printResult, countOf, countText, sheet, table } from "../../format/output.ts";
import { integerUpTo } from "../../format/units.ts";
import { decodeConfiguration } from "../../../raft/membership/configuration-codec.ts";
import { type SkippedEntry, skipEntry } from "../../../master/backup/skipped-entries.ts";

const parseIndex = integerUpTo(1e15);

type Entry = ReadableLog["entries"][number];

interface InspectOptions extends CommonOptions {
  readonly entries?: true;
  readonly decode?: true;
  readonly export?: true;
  readonly from?: number;
  readonly to?: number;
}

export function registerJournal(program: Command, context: CliContext): void {
  const journal = addGroup(
    program,
    "journal",
    "Inspect, verify or repair the journal of a stopped master",
    ["verify /srv/weir/master", "inspect /srv/weir/master --entries --decode"],
  );
  const command = (name: string, description: string, examples: readonly string[]) =>
    journal
      .command(`${name} <dir>`)
      .option("--json", "Print JSON instead of text")
      .description(`${description}; <dir> is the master's data or journal directory`)
      .addHelpText("after", examplesText(journal, examples));
  const filesOf = (directory: string) => openStoppedJournal(resolve(context.cwd, directory));

  command("inspect", "Show the segments, node identity, term, vote and any corruption", [
    "inspect /srv/weir/master",
    "inspect /srv/weir/master --entries --decode | tail",
    "inspect /srv/weir/master --export --from 1000 --to 1999 > entries.jsonl",
  ])
    .option("--entries", "Also list the log entries")
    .addOption(new Option("--decode", "List the entries with their commands").conflicts("export"))
    .option(
      "--export",
      "Print only the entries, as JSON lines: index, term, kind, payload (base64)",
    )
    .option("--from <index>", "First entry to list or export", parseIndex)
    .option("--to <index>", "Last entry to list or export", parseIndex)
    .action(async (directory: string, options: InspectOptions) => {
      const { summary, entries } = await readLog(await filesOf(directory));
      const { from = 1, to = Infinity } = options;
      const selected = entries.filter(({ index }) => index >= from && index <= to);
      context.setExitCode(summary.refusal === undefined ? 0 : exitCodeOf.Corrupt);
      if (options.export === true) return exportEntries(context, selected, summary);
      const isListed =
        (options.entries ?? options.decode ?? options.from ?? options.to) !== undefined;
      const shown = isListed ? selected : [];
      const rows = shown.map((entry) => ({
        index: entry.index,
        term: entry.term,
        kind: entry.kind,
        bytes: entry.payload.length,
        ...(options.decode === true && { content: contentOf(entry) }),
      }));
      const value = { ...summary, ...(options.entries === true && { entries: rows }) };
      printResult(outputOf(context, options), value, () => {
        const listed = rows.map((row) => [
          row.index,
          row.term,
          row.kind,
          row.bytes,
          row.content?.join(", ") ?? "",
        ]);
        const list = table(
          ["INDEX", "TERM", "KIND", "BYTES", options.decode ? "CONTENT" : ""],
          listed,
        );
        return isListed ? `${summaryText(summary)}\n${list}` : summaryText(summary);
      });
    });

  command("verify", "Check for a torn tail or corruption; exit with 65 if corrupt", [
    "verify /srv/weir/master",
  ]).action(async (directory: string, options: CommonOptions) => {
    const files = await filesOf(directory);
    const { state, segmentCount, frameCount, tornTails } = await verifyJournal(files);
    const { baseIndex, entries } = state;
    const lastIndex = baseIndex + entries.length;
    const value = { segments: segmentCount, frames: frameCount, baseIndex, lastIndex, tornTails };
    printResult(outputOf(context, options), value, () => {
      const torn = tornTails.map(
        ({ path, from, to }) =>
          `torn tail: "${path}", bytes ${from} to ${to}: an unacknowledged write, truncated at the next start\n`,
      );
      const found = [
        countOf(segmentCount, "segment"),
        countOf(frameCount, "frame"),
        `entries ${countText(baseIndex + 1)} to ${countText(lastIndex)}`,
      ];
      return `intact: ${found.join(", ")}\n${torn.join("")}`;
    });
  });

  journal
    .command("skip <dir>")
    .description(
      "Refuse the requests of a log entry that crashes every master; run it with the same " +
        "index and term on the data directory of each stopped master, then run weir fsck",
    )
    .requiredOption("--index <index>", "Index of the entry, from the master's error", parseIndex)
    .requiredOption("--term <term>", "Term of the entry, from the master's error", parseIndex)
    .requiredOption("--backup <dir>", "New directory to which the data directory is copied first")
    .addHelpText(
      "after",
      examplesText(journal, [
        "skip /srv/weir/master --index 5012 --term 7 --backup /srv/before-skip",
      ]),
    )
    .action(
      async (directory: string, { index, term, backup }: SkippedEntry & { backup: string }) => {
        const dataDir = resolve(context.cwd, directory);
        await skipEntry({ dataDir, backup: resolve(context.cwd, backup) }, { index, term });
        await writeStdout(
          context,
          `Entry ${index} will be skipped. Do the same on all other masters, start them, and run weir fsck\n`,
        );
      },
    );
}

async function exportEntries(
  context: CliContext,
  entries: readonly Entry[],
  { refusal }: JournalSummary,
): Promise<void> {
  for (const { index, term, kind, payload } of entries) {
    const shown = kind === "command" ? shownPayload(payload) : payload;
    const line = { index, term, kind, payload: Buffer.from(shown).toString("base64") };
    await writeStdout(context, `${JSON.stringify(line)}\n`);
  }
  if (refusal !== undefined)
    context.stderr.write(`${refusal}. The readable entries were exported\n`);
}

/** Removes UFS credentials from a payload. An undecodable payload is returned unchanged. */
function shownPayload(payload: Uint8Array): Uint8Array {
  try {
    return payloadWithoutCredentials(payload);
  } catch {
    return payload;
  }
}

/**
 * Summarises a log entry: the kinds of its commands or, for a configuration entry, the Raft
 * members.
 */
function contentOf(entry: Entry): string[] {
  try {
    switch (entry.kind) {
      case "noop":
        return [];
      case "configuration": {
        const { voters, outgoing, learners } = decodeConfiguration(entry.payload);
        const groups = Object.entries({ voters, outgoing, learners });
        return groups.flatMap(([name, ids]) =>
          ids.length > 0 ? [`${name} ${ids.join(" ")}`] : [],
        );
      }
      case "command": {
        const { requests } = decode(entryPayload, entry.payload, `entry ${entry.index}`);
        return requests.flatMap(({ commands }) => commands.map(({ kind }) => kind));
      }
    }
  } catch (thrown) {
    return [toWeirError(thrown, "Cannot decode the entry").message];
  }
}

function summaryText(summary: JournalSummary): string {
  const { identity, hardState, indexes, baseIndex, baseTerm, problems, refusal } = summary;
  const head = sheet([
    ["journal", summary.directory],
    ["node", identity?.nodeId ?? "none"],
    ["cluster", identity?.clusterId ?? "none"],
    ["term", hardState?.term ?? 0],
    ["vote", hardState?.vote ?? "none"],
    ["entries", spanText(indexes)],
    ["compacted", baseIndex === 0 ? "never" : `to ${countText(baseIndex)} (term ${baseTerm})`],
    ["size", bytesText(summary.sizeBytes)],
  ]);
  const segments = table(
    ["SEGMENT", "FORMAT", "SIZE", "RECORDS", "ENTRIES", "TERMS"],
    summary.segments.map((segment) => [
      segment.name,
      segment.version ?? "-",
      bytesText(segment.sizeBytes),
      segment.recordCount,
      spanText(segment.indexes),
      spanText(segment.terms),
    ]),
  );
  const found = problems.map(
    ({ segment, offset, problem }) => `${segment}, byte ${offset}: ${problem}\n`,
  );
  const verdict = refusal === undefined ? [] : [`\n${refusal}\n`];
  return [head, "\n", segments, ...(found.length > 0 ? ["\n"] : []), ...found, ...verdict].join("");
}

function spanText(span: Span): string {
  if (span === undefined) return "none";
  const { first, last } = span;
  return first === last ? countText(first) : `${countText(first)} to ${countText(last)}`;
}
