/** `weir fs load --from-list`. The list is streamed, so its length costs no memory. */
import { createReadStream } from "node:fs";
import { stat } from "node:fs/promises";
import { resolve } from "node:path";
import { Readable } from "node:stream";
import { bytesText } from "../../../lib/bytes-text.ts";
import { partsOf, toWeirError, WeirError } from "../../../lib/errors.ts";
import { linesOf, listedPath } from "../../../lib/user-text.ts";
import { type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { countOf, printResult, jsonText } from "../../format/output.ts";
import { joinPath, parsePath, showPath } from "../../paths.ts";
import { printNotice, withProgress } from "../../progress/progress.ts";
import { toApiMessage } from "../../../api/paths.ts";

/** Loads the files that `list` names, a local file or `-`. Relative names start at `directory`. */
export async function loadList(
  context: CliContext,
  { list, directory }: { readonly list: string; readonly directory: string | undefined },
  options: CommonOptions,
): Promise<void> {
  const base = directory === undefined ? undefined : parsePath(directory);
  const totals = { files: 0, bytes: 0, failed: 0 };
  let listed: number | undefined;
  const paths = async function* () {
    let count = 0;
    for await (const line of pathsOf(context, list)) {
      count++;
      yield base === undefined || line.startsWith("/") ? line : joinPath(base, line);
    }
    listed = count;
  };
  const total = async (signal: AbortSignal) => listed ?? countLines(context, list, signal);
  const task = { label: "Loading", unit: "files", total };
  await withClient(context, options, async (client, output) => {
    await withProgress(context, options, task, async (progress) => {
      for await (const { path, size, error } of client.cacheFiles(paths(), "load")) {
        progress.add(1);
        totals[error ? "failed" : "files"]++;
        if (error === undefined) totals.bytes += size;
        else printNotice(context.stderr, failureText(showPath(path), error, output.json));
      }
    });
    printResult(output, totals, ({ files, bytes, failed }) => {
      const loaded = `Loaded ${countOf(files, "file")} (${bytesText(bytes)})`;
      return failed === 0 ? loaded : `${loaded}; ${countOf(failed, "file")} failed`;
    });
  });
  if (totals.failed > 0) context.setExitCode(1);
}

function failureText(path: string, error: WeirError, isJson: boolean): string {
  const message = `Cannot load "${path}": ${toApiMessage(partsOf(error.message).reason)}`;
  return isJson ? jsonText({ failure: { path, code: error.code, message } }) : message;
}

/** Counts the names of a list, if it can be read twice. */
async function countLines(context: CliContext, list: string, signal: AbortSignal) {
  if (list === "-" || !(await stat(resolve(context.cwd, list))).isFile()) return undefined;
  return Readable.from(pathsOf(context, list)).reduce((count: number) => count + 1, 0, { signal });
}

/** Yields the lines that are not blank, as latin1 strings like all namespace paths. */
async function* pathsOf({ stdin, cwd }: CliContext, list: string): AsyncGenerator<string> {
  const operation = `Cannot read the list "${list}"`;
  const chunks: typeof stdin = list === "-" ? stdin : createReadStream(resolve(cwd, list));
  const tooLong = () =>
    new WeirError("InvalidArgument", `${operation}: expected one path per line`);
  let number = 0;
  const refuse = (reason: string) =>
    new WeirError("InvalidArgument", `${operation}: line ${number} ${reason}`);
  try {
    for await (const lines of linesOf(chunks, tooLong)) {
      for (const line of lines) {
        number++;
        const path = listedPath(line, refuse);
        if (path !== "") yield path;
      }
    }
  } catch (thrown) {
    throw toWeirError(thrown, operation);
  }
}
