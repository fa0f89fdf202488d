/**
 * Prepares a mount for files that a program will open soon. Workers fetch them, and the mount caches
 * their names, layouts and locations, so that opening and reading one asks no master.
 *
 * The paths arrive by an ioctl, because a control file or an attribute cannot be written in a
 * read-only mount.
 */
import { batchesOf } from "../../lib/collections/batches.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { maxResolvedFiles } from "../../rpc/protocol/bulk-reads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { cachingLookups } from "../directory-leases/lookup-loader.ts";
import type { InodeMetadata } from "./inode-metadata.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import type { FetchQueue } from "../prefetch/queue.ts";
import { batchLayoutOf, maxHintedBytes, piecesToKeep } from "../read/block-ranges.ts";

type Client = InodeMetadata & { readonly queue: FetchQueue };

interface Files {
  readonly parent: InodeId;
  readonly paths: readonly string[];
}

const willRead = { offset: 0, length: maxHintedBytes };

/** Implements `FileSystem.announce`. */
export async function announce(
  client: Client,
  options: InodeClientOptions,
  { parent, paths }: Files,
  signal?: AbortSignal,
): Promise<void> {
  // The directory may be the root of a mount, above which no request may reach.
  const outside = paths.find((path) => path.startsWith("/") || path.split("/").includes(".."));
  if (outside !== undefined) {
    const reason = 'expected a relative path without ".."';
    throw new WeirError("InvalidArgument", `Cannot prefetch ${quoted(outside)}: ${reason}`);
  }
  try {
    await prefetch(client, options, { parent, paths }, signal);
  } catch (error) {
    requireWanted(signal);
    // The kernel has not checked these paths, and even a worker's failure shows that a file exists.
    options.logger.debug({ error: String(error) }, "prefetch of announced files failed");
  }
}

function requireWanted(signal: AbortSignal | undefined): void {
  if (signal?.aborted === true)
    throw new WeirError("Cancelled", "Cannot prefetch files: the call was cancelled");
}

async function prefetch(
  client: Client,
  options: InodeClientOptions,
  { parent, paths }: Files,
  signal: AbortSignal | undefined,
): Promise<void> {
  const wish = { purpose: "list", isWanted: () => signal?.aborted !== true } as const;
  for (const some of batchesOf(paths, maxResolvedFiles)) {
    requireWanted(signal);
    const files = { parent, paths: some };
    const resolved = resolve(client, options, files).then(async (first) =>
      (await gainsLease(client, first)) ? resolve(client, options, files) : first,
    );
    options.leaseHolder?.announced.add(options.caller, parent, some, resolved);
    const response = await resolved;
    const pieces = response.layouts.flatMap((found) => {
      const layout = batchLayoutOf(found, response.token, options.config.client.readType);
      return layout ? [...piecesToKeep(layout, "hint")] : [];
    });
    await Promise.all(pieces.map((piece) => client.queue.want(piece, wish)));
    requireWanted(signal);
  }
}

/** Resolves the files with one call, and caches those that a lease covers as their lookups would. */
async function resolve(client: Client, options: InodeClientOptions, { parent, paths }: Files) {
  const { leaseHolder, cache } = options;
  const request = { parent, paths: paths.map((path) => ({ path, willRead })) };
  const send = () => client.read(masterApi.resolveFiles, { ...request, keep: "hint" });
  if (leaseHolder?.mayCacheLookups !== true || client.identity === "unknown") return send();
  await options.session.ensure();
  const { requestedAtMs } = cache.mark();
  return cachingLookups(leaseHolder, requestedAtMs, async (keep) => {
    const response = await send();
    for (const lookup of response.lookups) {
      const { name, status, cover, appliedIndex: index } = lookup;
      if (cover.own === undefined) continue;
      keep({ parent: cover.parentStatus.inode, name }, lookup);
      const at = { index, requestedAtMs, freshForMs: cover.own.freshForMs };
      cache.putLookup(cover.parentStatus.inode, name, status, at);
    }
    for (const layout of response.layouts) leaseHolder.onLayout(layout, response.token);
    return response;
  });
}

/** Requests leases for the uncovered files. Returns whether another call would cover some of them. */
async function gainsLease({ leases }: Client, { lookups }: Awaited<ReturnType<typeof resolve>>) {
  if (leases === undefined) return false;
  const uncovered = lookups.filter(({ cover }) => cover.own === undefined);
  for (const { cover } of uncovered) leases.paths.onMiss(cover.parentStatus);
  const grants = uncovered.map(({ cover, appliedIndex }) =>
    leases.paths.isGrantedAfter(cover.parentStatus, appliedIndex),
  );
  return (await Promise.all(grants)).includes(true);
}
