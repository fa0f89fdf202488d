/** `weir fs ln|mknod`: create links and special files. */
import { randomUUID } from "node:crypto";
import { Option } from "commander";
import type { WeirClient } from "../../../client/client.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { FileKind, FileStatus } from "../../../rpc/protocol/namespace.ts";
import { attempt, forEachOperand } from "../../attempt.ts";
import { type CliContext, type CommonOptions, withClient, type AddCommand } from "../../context.ts";
import { parseMode } from "../../format/units.ts";
import { parsePath } from "../../paths.ts";
import { createOperationOf, type Move, resolveMoveTargets, showCreated } from "./mkdir-mv-rm.ts";
import { fromText } from "../../../client/path-names.ts";

const kindOfType: Readonly<Record<string, FileKind>> = {
  p: "fifo",
  s: "socket",
  c: "charDevice",
  b: "blockDevice",
};

export function registerLinksAndDevices(command: AddCommand, context: CliContext): void {
  command("ln <target> <path...>", "Create hard links or symbolic links", [
    "ln /data/a.txt /data/same.txt",
    "ln /data/a.txt /data/b.txt /directory",
    "ln --symbolic ../a.txt /data/links/a.txt",
  ])
    .usage("[options] <target...> <path>")
    .option("-s, --symbolic", "Create symbolic links; the target need not exist")
    .option("-f, --force", "Replace an existing path, unless it is a directory")
    .action(
      (
        first: string,
        others: string[],
        options: CommonOptions & { symbolic?: true; force?: true },
      ) =>
        withClient(context, options, async (client, output) => {
          const moves = await resolveMoveTargets(client, [first, ...others], false);
          const linking = ({ from, to }: Move) => ["link", from, "as", to] as const;
          const created = await forEachOperand(context, moves, linking, async (move) => ({
            path: move.to,
            status: await link(client, move, options),
          }));
          showCreated(output, created);
        }),
    );
  command(
    "mknod <path> <type> [major] [minor]",
    "Create a device (c, b), a named pipe (p) or a socket (s)",
    ["mknod /dev/null c 1 3", "mknod --mode 660 /dev/loop3 b 7 3", "mknod /run/pipe p"],
  )
    .addOption(
      new Option("-m, --mode <mode>", "Permissions in octal")
        .argParser(parseMode)
        .default(0o644, "644"),
    )
    .action(
      (
        path: string,
        type: string,
        major: string | undefined,
        minor: string | undefined,
        options: CommonOptions & { mode: number },
      ) =>
        withClient(context, options, (client, output) =>
          attempt(createOperationOf(path), async () => {
            const kind =
              kindOfType[type] ?? reject(`unknown type "${type}", expected c, b, p or s`);
            const rdev = deviceOf(kind, [major, minor]);
            const { mode } = options;
            const status = await client.makeNode(parsePath(path), { kind, mode, rdev });
            showCreated(output, [{ path, status }]);
          }),
        ),
    );
}

/** Creates a link. `force` replaces an existing path atomically, through a temporary name. */
async function link(
  client: WeirClient,
  { from, to }: Move,
  options: { readonly symbolic?: true; readonly force?: true },
): Promise<FileStatus> {
  const create = (at: string) =>
    options.symbolic === true
      ? client.symlink(fromText(from), at)
      : client.link(parsePath(from), at);
  const at = parsePath(to);
  try {
    return await create(at);
  } catch (error) {
    if (options.force !== true || !hasCode(error, "AlreadyExists")) throw error;
    const { kind, inode } = await client.stat(at);
    if (kind === "directory") throw error;
    const temporary = `${at.slice(0, at.lastIndexOf("/") + 1)}.weir-ln-${randomUUID()}`;
    const created = await create(temporary);
    // If the existing path is already a hard link to the same inode, a rename would do nothing and
    // leave the temporary link behind, so remove that link instead.
    if (created.inode === inode) await client.remove(temporary);
    else await client.rename(temporary, at);
    return client.stat(at);
  }
}

/** Returns major · 2^32 + minor for a device, and undefined for other kinds. */
function deviceOf(kind: FileKind, numbers: readonly (string | undefined)[]): number | undefined {
  if (kind !== "charDevice" && kind !== "blockDevice") {
    if (numbers.every((each) => each === undefined)) return undefined;
    return reject(`a ${kind} has no device numbers`);
  }
  const [major, minor] = numbers.map((text, i) => {
    const number = Number(text);
    const limit = i === 0 ? maxMajor : maxMinor;
    if (text !== undefined && /^\d+$/.test(text) && number <= limit) return number;
    const which = i === 0 ? "major" : "minor";
    return reject(`a device needs a ${which} number from 0 to ${limit}`);
  }) as [number, number];
  return major * 2 ** 32 + minor;
}

/** The limits of Linux device numbers. */
const maxMajor = 0xfff;
const maxMinor = 0xf_ffff;

function reject(reason: string): never {
  throw new WeirError("InvalidArgument", reason);
}
