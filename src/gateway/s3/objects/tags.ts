/** Operations on an object's tags. They change neither its ETag nor its modification time. */
import { z } from "zod";
import type { WeirClient } from "../../../client/client.ts";
import { undefinedOn } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { S3Operation, S3Reply, S3Request } from "../request.ts";
import { readXml } from "../xml.ts";
import { requireObject } from "./describe.ts";
import { tagsOf, type TextMap } from "./metadata.ts";
import { encodeTextMap, tagsXattr } from "./record.ts";

const tagList = z.object({ Tag: z.array(z.object({ Key: z.string(), Value: z.string() })) });
const tagging = z.object({
  Tagging: z.object({ TagSet: z.union([tagList, z.string().trim().length(0)]) }),
});
const common = { target: "object", selectors: ["tagging"] } as const;

export const tagOperations: readonly S3Operation[] = [
  { name: "GetObjectTagging", method: "GET", ...common, handle: getTags },
  { name: "PutObjectTagging", method: "PUT", ...common, handle: putTags },
  { name: "DeleteObjectTagging", method: "DELETE", ...common, handle: deleteTags },
];

async function getTags(request: S3Request): Promise<S3Reply> {
  const { tags } = await requireObject(request);
  const keys = Object.keys(tags).sort();
  return { xml: { Tagging: { TagSet: { Tag: keys.map((Key) => ({ Key, Value: tags[Key] })) } } } };
}

async function putTags(request: S3Request): Promise<S3Reply> {
  const { TagSet } = (await readXml(request, tagging, ["Tag"])).Tagging;
  const given = typeof TagSet === "string" ? [] : TagSet.Tag;
  const tags = tagsOf(given.map(({ Key, Value }) => [Key, Value]));
  const { status } = await requireObject(request);
  await setTextMap(request.client, status.inode, tagsXattr, tags);
  return {};
}

async function deleteTags(request: S3Request): Promise<S3Reply> {
  const { status } = await requireObject(request);
  await setTextMap(request.client, status.inode, tagsXattr, {});
  return { status: 204 };
}

/** Stores tags or headers in the attribute `name`, or removes it if there are none. */
export async function setTextMap(
  { inodes }: WeirClient,
  inode: InodeId,
  name: string,
  map: TextMap,
): Promise<void> {
  const value = encodeTextMap(map);
  if (value === undefined) await inodes.removeXattr(inode, name).catch(undefinedOn("NoData"));
  else await inodes.setXattr(inode, name, value);
}
