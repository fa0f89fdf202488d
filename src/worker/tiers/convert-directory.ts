/**
 * Converts a worker's directories of an old format in place. Only the files `cluster` and `format`
 * change (conversion/tiers.ts).
 *
 * Invariant: after a kill or a full disk, a directory is either unchanged for the old build, or has the
 * new mark, which that build refuses. The old build must never see a new `cluster` file, because it
 * would take the directory for one of another cluster.
 */
import { createHash } from "node:crypto";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { readFile, rename, stat, writeFile } from "node:fs/promises";
import { createServer, type Server } from "node:net";
import { join } from "node:path";
import { convertClusterFile } from "../../conversion/tiers.ts";
import { firstDirectFormat } from "../../lib/codec/format-version.ts";
import { rethrowAs, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { ignoring, syncPath } from "../../lib/os/file-io.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { checkTierFormats } from "./stored-format.ts";

const convertedName = "cluster.converted";

/**
 * Checks the formats of all directories, and then converts the old ones.
 * @throws WeirError `NotSupported` or, while an old worker runs, `Busy`: nothing was changed
 */
export async function convertTiers(
  paths: readonly string[],
  callMs: number,
  logger: Logger,
): Promise<void> {
  const formats = await checkTierFormats(paths, callMs);
  const marked = paths.flatMap((path, i) => (formats[i] ? [{ path, format: formats[i] }] : []));
  await using locks = new AsyncDisposableStack();
  for (const { path, format } of marked) {
    if (format < firstDirectFormat) locks.use(await takeOldLock(path));
  }
  for (const { path, format } of marked) {
    if (format < firstDirectFormat) logger.info({ directory: path, format }, "converting a tier");
    await convert(path, format).catch(rethrowAs(`Cannot convert the tier directory "${path}"`));
  }
}

async function convert(path: string, format: number): Promise<void> {
  const [cluster, converted] = [join(path, "cluster"), join(path, convertedName)];
  if (format < firstDirectFormat) {
    // A worker that has never registered has no such file.
    const old = await ignoring(readFile(cluster, "utf8"), "ENOENT");
    if (old !== undefined)
      await writeFile(converted, convertClusterFile(old), { mode: 0o600, flush: true });
    await syncPath(path);
    replaceFile(join(path, "format"), `${firstDirectFormat}\n`);
  }
  if (!existsSync(converted)) return;
  await syncPath(path);
  await rename(converted, cluster);
  await syncPath(path);
}

/** Workers of formats 15 and 16 lock a directory with an abstract socket, and ignore flock(2). */
async function takeOldLock(path: string): Promise<Server> {
  const { dev, ino } = await stat(path);
  const digest = createHash("sha256").update(`${dev}:${ino}`).digest("hex").slice(0, 32);
  const server = createServer((socket) => socket.destroy());
  await once(server.listen(`\0weir-tier-${digest}`), "listening").catch((cause: unknown) => {
    const message = `Cannot convert the tier directory "${path}": another worker uses it. Hint: stop that worker`;
    throw new WeirError("Busy", message, { cause });
  });
  return server;
}
