/** Operations on an object's tags. They change neither its ETag nor its modification time. */
import { z } from "zod";
import type { S3Operation, S3Reply, S3Request } from "../request.ts";
import { readXml } from "../xml.ts";
import { requireObject } from "./describe.ts";
import { requireStorable, tagsOf, type TextMap } from "./metadata.ts";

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
  const { tags } = await requireObject(request, { withProperties: true });
  const keys = Object.keys(tags).sort();
  return { xml: { Tagging: { TagSet: { Tag: keys.map((Key) => ({ Key, Value: tags[Key] })) } } } };
}

async function putTags(request: S3Request): Promise<S3Reply> {
  const { TagSet } = (await readXml(request, tagging, ["Tag"])).Tagging;
  const given = typeof TagSet === "string" ? [] : TagSet.Tag;
  await setTags(request, tagsOf(given.map(({ Key, Value }) => [Key, Value])));
  return {};
}

async function deleteTags(request: S3Request): Promise<S3Reply> {
  await setTags(request, {});
  return { status: 204 };
}

async function setTags(request: S3Request, tags: TextMap): Promise<void> {
  const change = { headers: undefined, tags };
  const { status } = await requireObject(request);
  await requireStorable(request, change);
  await request.client.inodes.update(status.inode, { kind: "setProperties", properties: change });
  await request.client.inodes.waitTagged(status);
}
