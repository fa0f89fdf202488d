/** `weir fs savings`: how much UFS traffic the cache has saved, by mount. */
import type { CacheSavings } from "../../../api/schemas/mounts.ts";
import { savingsOf } from "../../../api/storage.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { requestKinds } from "../../../rpc/protocol/traffic.ts";
import { type AddCommand, type CliContext, type CommonOptions, withClient } from "../../context.ts";
import { countText, printResult, table } from "../../format/output.ts";
import { printable } from "../../../lib/printable.ts";

const legend = `
Columns:
  READ         Bytes of persisted data that clients and jobs read, without the kernel's page cache
  FETCHED      Bytes that workers fetched from the UFS, including read-ahead and load jobs
  SAVED        READ minus FETCHED, or 0
  READS        Sequential runs of reads. Without Weir, each takes at least one request
  GET … DELETE All requests to the UFS, also for listings, syncs and write-back, and with retries.
               PUT includes copies and the parts of uploads. A local UFS counts calls.
  READS SAVED  READS minus GET, HEAD and LIST, or 0`;

export function registerSavings(command: AddCommand, context: CliContext): void {
  command("savings", "Show the UFS bytes and requests that the cache has saved", ["savings"])
    .addHelpText("after", legend)
    .action((options: CommonOptions) =>
      withClient(context, options, async (client, output) => {
        printResult(output, savingsOf(await client.mounts.traffic()), savingsText);
      }),
    );
}

function savingsText({ sinceMs, mounts }: CacheSavings): string {
  const rows = mounts.map((mount) => [
    String(mount.id),
    mount.path,
    ...[mount.readBytes, mount.fetchedBytes, mount.savedBytes].map(bytesText),
    ...[
      mount.readRequests,
      ...requestKinds.map((kind) => mount.requests[kind]),
      mount.savedRequests,
    ].map(countText),
  ]);
  const notes = mounts
    .filter(({ passthroughBytes }) => passthroughBytes > 0)
    .map(
      ({ path, passthroughBytes }) =>
        `Not included: ${bytesText(passthroughBytes)} of files in ${path} that were opened with FUSE passthrough`,
    );
  const kinds = requestKinds.map((kind) => kind.toUpperCase());
  const titles = ["ID", "PATH", "READ", "FETCHED", "SAVED", "READS", ...kinds, "READS SAVED"];
  return [
    table(titles, rows).trimEnd(),
    `Counted since ${new Date(sinceMs).toLocaleString("sv-SE")}`,
    ...notes.map(printable),
  ].join("\n");
}
