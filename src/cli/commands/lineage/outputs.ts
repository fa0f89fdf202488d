/** Lists a job's files, and accepts the result of a rerun that produced other content. */
import { createWriteStream } from "node:fs";
import { mkdir } from "node:fs/promises";
import { posix, resolve } from "node:path";
import { pipeline } from "node:stream/promises";
import { jobOf, outputFileOf } from "../../../api/lineage.ts";
import type { WeirClient } from "../../../client/client.ts";
import { bytesOf } from "../../../client/by-path/file-streams.ts";
import { fromText } from "../../../client/path-names.ts";
import type { LineageId } from "../../../lib/ids.ts";
import type { LineageOutput } from "../../../rpc/protocol/lineage/jobs.ts";
import { attempt } from "../../attempt.ts";
import {
  type AddCommand,
  type CliContext,
  type CommonOptions,
  type Connected,
  withClient,
} from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { showPath } from "../../paths.ts";
import { withProgress } from "../../progress/progress.ts";
import { printTable } from "../../format/listing.ts";

export interface FilesOptions extends CommonOptions {
  readonly files?: true;
  readonly inputs?: true;
  readonly diverged?: true;
  readonly failed?: true;
  readonly attempt?: number;
  readonly save?: string;
}

/** Prints the files that a job produced and, with `--save`, copies them to the local disk. */
export async function listFiles(
  { client, context, output }: Connected,
  id: LineageId,
  options: FilesOptions,
): Promise<void> {
  const { save } = options;
  const files = async function* () {
    for await (const file of client.lineages.manifest(id, options)) {
      const path = showPath(file.path);
      if (save !== undefined)
        await attempt(["save", path], () => saveFile(client, file, resolve(context.cwd, save)));
      yield outputFileOf(file);
    }
  };
  // With --save, print at the end: a reader that leaves early, such as head, ends the process. A
  // manifest's length is limited.
  await printTable(output, save === undefined ? files() : await Array.fromAsync(files()), {
    headings: ["PATH", "BYTES", "BLAKE3"],
    rows: ({ path, size, blake3 }) => [[path, size ?? "-", blake3 ?? "-"]],
  });
}

/** Prints the files that a job read. */
export async function listInputs({ client, output }: Connected, id: LineageId): Promise<void> {
  const files = async function* () {
    for await (const { path, size, hash, versionId } of client.lineages.inputFiles(id))
      yield { ...outputFileOf({ path, size, hash }), versionId };
  };
  await printTable(output, files(), {
    headings: ["PATH", "BYTES", "BLAKE3", "VERSION ID"],
    rows: (each) => [[each.path, each.size ?? "-", each.blake3 ?? "-", each.versionId ?? "-"]],
  });
}

export function registerAccept(command: AddCommand, context: CliContext): void {
  command("accept <job>", "Replace a job's lost outputs with the result of a rerun that differed", [
    "accept 1",
  ]).action((job: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const id = await withProgress(context, options, { label: "Publishing" }, async () =>
        client.lineages.accept(await client.jobs.resolve(job)),
      );
      const text = `Accepted the new outputs of lineage ${id}. Update the jobs that read them with weir repro`;
      printResult(output, jobOf(await client.lineages.get(id)), () => text);
    }),
  );
}

async function saveFile(
  client: WeirClient,
  { path, inode }: LineageOutput,
  directory: string,
): Promise<void> {
  // Resolve ".." against "/" first. The job's owner chose this path, and must not be able to make
  // this command write outside the target directory.
  const target = fromText(directory) + posix.resolve("/", path);
  await mkdir(Buffer.from(posix.dirname(target), "latin1"), { recursive: true });
  const file = await client.inodes.open(inode, { read: true, write: false });
  await pipeline(
    bytesOf(file, {}),
    createWriteStream(Buffer.from(target, "latin1"), { flags: "wx" }),
  );
}
