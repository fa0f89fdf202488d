/** GetObjectAttributes. */
import { lastModifiedOf } from "../../http/conditions.ts";
import type { Checksum } from "../checksums.ts";
import { S3Error } from "../errors.ts";
import type { S3Operation, S3Reply, S3Request } from "../request.ts";
import type { XmlDocument } from "../xml.ts";
import { requireObject, type S3Object } from "./describe.ts";
import { checksumTypeOf } from "./record.ts";

const maxPageSize = 1000;

export const attributesOperation: S3Operation = {
  name: "GetObjectAttributes",
  method: "GET",
  target: "object",
  selectors: ["attributes"],
  headers: ["x-amz-object-attributes", "x-amz-max-parts", "x-amz-part-number-marker"],
  handle: getObjectAttributes,
};

export function checksumElements(checksum: Checksum | undefined): XmlDocument | undefined {
  if (checksum === undefined) return undefined;
  const { algorithm, value } = checksum;
  return { [`Checksum${algorithm}`]: value, ChecksumType: checksumTypeOf(checksum) };
}

async function getObjectAttributes(request: S3Request): Promise<S3Reply> {
  const names = (request.headers["x-amz-object-attributes"] ?? "").split(/ ?, ?/);
  const object = await requireObject(request, {
    withParts: names.includes("ObjectParts"),
    withProperties: ["Checksum", "ObjectParts", "StorageClass"].some((name) =>
      names.includes(name),
    ),
  });
  const all: XmlDocument = {
    ETag: object.etag,
    Checksum: checksumElements(object.checksum),
    ObjectParts: partsPage(request, object),
    StorageClass: object.storageClass ?? "STANDARD",
    ObjectSize: object.size,
  };
  const unknown = names.find((name) => !Object.hasOwn(all, name));
  if (unknown !== undefined) {
    const expected = `expected one of ${Object.keys(all).join(", ")}`;
    throw new S3Error("InvalidArgument", `Cannot return the attribute "${unknown}": ${expected}`);
  }
  const wanted = Object.fromEntries(names.map((name) => [name, all[name]]));
  return {
    headers: { "last-modified": lastModifiedOf(object.status) },
    xml: { GetObjectAttributesResponse: wanted },
  };
}

function partsPage(request: S3Request, { parts, checksum }: S3Object): XmlDocument | undefined {
  if (parts === undefined) return undefined;
  const after = countIn(request, "x-amz-part-number-marker") ?? 0;
  const limit = Math.min(countIn(request, "x-amz-max-parts") ?? maxPageSize, maxPageSize);
  const page = parts.slice(after, after + limit);
  return {
    PartsCount: parts.length,
    PartNumberMarker: after,
    NextPartNumberMarker: after + page.length,
    MaxParts: limit,
    IsTruncated: after + page.length < parts.length,
    Part: page.map((part, index) => ({
      PartNumber: after + index + 1,
      Size: part.size,
      ...(checksum && { [`Checksum${checksum.algorithm}`]: part.checksum }),
    })),
  };
}

function countIn({ headers }: S3Request, name: `x-amz-${string}`): number | undefined {
  const value = headers[name];
  if (value === undefined) return undefined;
  if (/^\d{1,10}$/.test(value)) return Number(value);
  throw new S3Error("InvalidArgument", `Cannot use "${value}" as ${name}: expected a whole number`);
}
