/**
 * `weir lineage files|accept`: list a job's output files, and accept the result of a rerun that
 * produced different content.
 */
import { createWriteStream } from "node:fs";
import { mkdir } from "node:fs/promises";
import { posix, resolve } from "node:path";
import { pipeline } from "node:stream/promises";
import type { WeirClient } from "../../../client/client.ts";
import { bytesOf } from "../../../client/files/file-streams.ts";
import { fromText } from "../../../client/path-names.ts";
import type { LineageOutput } from "../../../rpc/protocol/namespace.ts";
import { attempt } from "../../attempt.ts";
import { type AddCommand, type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { printResult, table } from "../../format/output.ts";
import { showPath } from "../../paths.ts";
import { withProgress } from "../../progress/progress.ts";

interface FilesOptions extends CommonOptions {
  readonly diverged?: true;
  readonly save?: string;
}

export function registerOutputs(command: AddCommand, context: CliContext): void {
  command("files <job>", "List the files that a job produced, with their sizes and hashes", [
    "files 1",
    "files split --diverged --save ./rerun",
  ])
    .option("--diverged", "List the files of a rerun whose result differed from the original")
    .option("--save <dir>", "Also copy the files into this local directory")
    .action((job: string, options: FilesOptions) =>
      withClient(context, options, async (client, output) => {
        const files: Pick<LineageOutput, "path" | "size" | "hash">[] = [];
        const { save } = options;
        for await (const file of client.lineages.manifest(
          await client.jobs.resolve(job),
          options,
        )) {
          const path = showPath(file.path);
          if (save !== undefined)
            await attempt(["save", path], () => saveFile(client, file, resolve(context.cwd, save)));
          files.push({ path, size: file.size, hash: file.hash });
        }
        printResult(output, files, () =>
          table(
            ["PATH", "BYTES", "BLAKE3"],
            files.map(({ path, size, hash }) => [path, size ?? "-", hash ?? "-"]),
          ),
        );
      }),
    );

  command("accept <job>", "Replace a job's lost outputs with the result of a rerun that differed", [
    "accept 1",
  ]).action((job: string, options: CommonOptions) =>
    withClient(context, options, async (client, output) => {
      const id = await withProgress(context, options, { label: "Publishing" }, async () =>
        client.lineages.accept(await client.jobs.resolve(job)),
      );
      printResult(
        output,
        { id },
        () =>
          `Accepted the new outputs of lineage ${id}. Update the jobs that read them with weir lineage repro`,
      );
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
