/** Protects retained data from changes through open handles, hard links and inode ids. */
import type { SessionId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf, isReachable, linkCountOf, linksOf } from "../core/queries.ts";
import { lineageOf } from "../core/lineage-queries.ts";

/** Returns why the session may not change the inode's content, attributes or entries, if so. */
export function frozenReason(
  reader: PointReader,
  session: SessionId,
  node: Inode,
): string | undefined {
  // The masters are not told of every open, but a writer has a session from its open on. A session's
  // id is its log position.
  const retained = node.trash?.retained;
  if (retained?.isTrash && (retained.isFrozen || (session as number) > retained.position))
    return "it is in the trash; restore it first";
  if (!isOfKeptOutput(reader, node)) return undefined;
  if (!linksOf(reader, node.id).some(({ parent }) => isReachable(reader, parent)))
    return "a later run has replaced it, and it is kept in its job's history";
  // It also has a name outside the output. A write detaches it from its run, which is then never
  // copied. Only a tag is worth refusing that.
  return node.kind === "directory" ? undefined : tagReason(reader, node);
}

/** Returns why a name must stay: it is the last one of an entry that left a tagged output. */
export function unremovableReason(reader: PointReader, node: Inode): string | undefined {
  const isLast = node.kind === "directory" || linkCountOf(node) === 1;
  return isLast && isOfKeptOutput(reader, node) ? tagReason(reader, node) : undefined;
}

function isOfKeptOutput(reader: PointReader, node: Inode): boolean {
  const root = node.lineage?.part === undefined ? node : inodeOf(reader, node.lineage?.part.root);
  return root?.trash?.retained?.isTrash === false;
}

function tagReason(reader: PointReader, { lineage }: Inode): string | undefined {
  const producer = lineage?.producer;
  const tags = producer && lineageOf(reader, producer)?.history?.run?.tags;
  if (!tags || tags.length === 0) return undefined;
  return `it is an output of the tagged run ${producer}; copy it, or remove the tag`;
}
