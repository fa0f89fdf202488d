/**
 * Finds out from /proc which files in a job's checkpoint directory are open for writing. A network file
 * system cannot tell, so the host that runs the job must look. On an engine's node, a shell loop answers
 * requests through two files:
 * - `open-files.request`: the worker's clock when it asked.
 * - `open-files.answer`: that time, a line for each descriptor, and "end".
 *
 * Invariant: the worker creates both files in a directory that the job cannot modify, and reads a
 * bounded amount.
 */
import { execFile } from "node:child_process";
import { chmod, constants, open, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { promisify } from "node:util";
import { createFor } from "./attempt-steps.ts";
import type { JobUser } from "./runner.ts";
import { quoted, systemPath } from "./sandbox/confinement.ts";

const maxAnswerBytes = 1024 * 1024;
const listTimeoutMs = 10_000;

export interface OpenFiles {
  /** The descriptors were listed after this `performance.now()`. */
  readonly afterMs: number;
  /** Takes a relative byte string. Returns undefined if nobody writes to the file. */
  readonly modeOf: (path: string) => "write" | "append" | undefined;
}

/** Returns the newest listing, if there is one, and asks for the next. Never rejects. */
export type ListOpenFiles = () => Promise<OpenFiles | undefined>;

const pathsOf = (directory: string) => ({
  request: join(dirname(directory), "open-files.request"),
  answer: join(dirname(directory), "open-files.answer"),
});

/** Prints an answer to the request `$asked`. A node may reach `directory` through other links. */
const listing = (directory: string) => `
  below=${quoted(`/${basename(dirname(directory))}/${basename(directory)}/`)}
  echo "$asked"
  LC_ALL=C QUOTING_STYLE=literal ls -l /proc/[0-9]*/fd 2>/dev/null |
    LC_ALL=C grep -aF -e /fd: -e "$below" | {
    info=
    while IFS= read -r line; do
      case $line in
        /proc/*/fd:) info=\${line%:}info ;;
        l?w*"$below"*)
          fd=\${line%% -> *} flags=-
          { read -r _ && read -r _ flags; } 2>/dev/null <"$info/\${fd##* }"
          printf '%s %s\\n' "$flags" "\${line#*"$below"}" ;;
      esac
    done
    # Without /proc or these programs, an empty list would prove nothing.
    [ -z "$info" ] || echo end
  }`;

/** Returns the shell commands with which a node answers requests until they are killed. */
export function answerLoop(directory: string, beatMs: number): string {
  const { request, answer } = pathsOf(directory);
  return `answered=
while sleep ${beatMs / 1000}; do
  read -r asked <${quoted(request)} && [ "$asked" != "$answered" ] || continue
  answered=$asked
  {${listing(directory)}
  } >${quoted(answer)}
done`;
}

/** For a job on this host. */
export function openFilesHere(directory: string): ListOpenFiles {
  return async () => {
    const script = `asked=${Math.floor(performance.now())}${listing(directory)}`;
    const limits = { timeout: listTimeoutMs, maxBuffer: maxAnswerBytes };
    const options = { ...limits, encoding: "latin1", env: { PATH: systemPath } } as const;
    const ran = await promisify(execFile)("/bin/sh", ["-c", script], options).catch(
      () => undefined,
    );
    return ran && parse(ran.stdout);
  };
}

/** For a job whose node runs `answerLoop`. */
export async function openFilesOnNode(
  directory: string,
  user: JobUser | undefined,
): Promise<ListOpenFiles> {
  const { request, answer } = pathsOf(directory);
  await writeFile(request, "");
  await chmod(request, 0o644);
  await (await createFor(user, answer)).close();
  let newest: OpenFiles | undefined;
  const exchange = async () => {
    await using file = await open(answer);
    const { buffer, bytesRead } = await file.read(Buffer.allocUnsafe(maxAnswerBytes));
    newest = parse(buffer.toString("latin1", 0, bytesRead)) ?? newest;
    // The number only grows, so it covers the one before.
    await writeFile(request, `${Math.floor(performance.now())}\n`, { flag: "r+" });
  };
  return () =>
    exchange().then(
      () => newest,
      () => newest,
    );
}

/** Returns undefined for an answer that is still being written. */
function parse(answer: string): OpenFiles | undefined {
  const [asked, ...lines] = answer.split("\n").slice(0, -1);
  if (lines.pop() !== "end") return undefined;
  const modes = new Map<string, "write" | "append">();
  // A child that has inherited a log can exit before its flags are read. Its parent still has them.
  const isGone = (line: string) => line.startsWith("- ");
  for (const line of [...lines.filter((each) => !isGone(each)), ...lines.filter(isGone)]) {
    const path = line.slice(line.indexOf(" ") + 1);
    if (isGone(line) && modes.has(path)) continue;
    const appends = (Number.parseInt(line, 8) & constants.O_APPEND) !== 0;
    modes.set(path, appends && modes.get(path) !== "write" ? "append" : "write");
  }
  // A line has a name only up to its first newline.
  return { afterMs: Number(asked), modeOf: (path) => modes.get(path.split("\n")[0]!) };
}
