/** Reads and writes the XML documents of the S3 API. */
import { isUtf8 } from "node:buffer";
import { XMLParser } from "fast-xml-parser";
import type { ZodType } from "zod";
import { decodeXmlText, entities } from "../../lib/xml-text.ts";
import { S3Error } from "./errors.ts";

/** An array repeats its element, and `undefined` omits it. Dates are written in ISO 8601. */
export type XmlValue =
  string | number | boolean | Date | undefined | readonly XmlValue[] | XmlDocument;

/** Elements by name, in order. A whole document has one: `{ Tagging: { TagSet: … } }`. */
export interface XmlDocument {
  readonly [name: string]: XmlValue;
}

export const xmlDeclaration = '<?xml version="1.0" encoding="UTF-8"?>\n';
const namespace = ' xmlns="http://s3.amazonaws.com/doc/2006-03-01/"';
/** Room for 10,000 parts with checksums, or for 1,000 keys of the greatest length. */
const maxDocumentBytes = 4 * 1024 * 1024;
/**
 * Limits the tags in a document. Parsing blocks all other requests, and needs far more memory for
 * markup than for text.
 */
const maxTags = 200_000;
/** Matches the start of a tag that is very long or does not end. */
const overlongTag = /<(?!(?:[^<>"']|"[^<"]{0,256}"|'[^<']{0,256}'){0,256}>)/;
/** Matches CDATA, which it captures, a comment, or a processing instruction. */
const section = /<!\[CDATA\[([^]*?)(?:\]\]>|$)|<!--[^]*?(?:-->|$)|<\?[^]*?(?:\?>|$)/g;
const entityOf = new Map([...entities].map(([entity, character]) => [character, entity]));
const special = /[&<>"]|[^ -\ufffd]/g;
/** Matches the characters that strict parsers reject even as references (XML 1.0, section 2.2). */
export const forbiddenInXml = /[^\t\n\r -\ufffd]/g;

/** Serializes a document, without the XML declaration. */
export function formatXml(document: XmlDocument): string {
  const [name, value] = Object.entries(document)[0]!;
  // Some clients do not recognize an error that has a namespace.
  return `<${name}${name === "Error" ? "" : namespace}>${content(value ?? "")}</${name}>`;
}

function element(name: string, value: XmlValue): string {
  if (value === undefined) return "";
  if (Array.isArray(value)) return value.map((each: XmlValue) => element(name, each)).join("");
  return `<${name}>${content(value)}</${name}>`;
}

function content(value: XmlValue): string {
  if (typeof value === "string") return value.replace(special, escapeCharacter);
  if (typeof value !== "object") return String(value);
  if (value instanceof Date) return value.toISOString();
  const children = value as XmlDocument;
  let text = "";
  for (const name in children) text += element(name, children[name]);
  return text;
}

function escapeCharacter(character: string): string {
  return entityOf.get(character) ?? `&#${character.charCodeAt(0)};`;
}

/**
 * Reads and validates the request's body. `schema` sees `{ Root: { Child: "text" } }`, or `{}` for
 * an empty body. All text is a string and is not trimmed, so an empty element is "" or white space.
 * @param arrays Names of elements that become arrays even if they occur once.
 * @throws S3Error `MalformedXML`; `MaxMessageLengthExceeded`; any error of the body
 */
export async function readXml<T>(
  request: { body(): AsyncIterable<Buffer> },
  schema: ZodType<T>,
  arrays: readonly string[] = [],
): Promise<T> {
  // Copy the chunks, because a client can make each a single byte of a much larger buffer.
  let bytes = Buffer.alloc(0);
  let size = 0;
  for await (const chunk of request.body()) {
    size += chunk.length;
    if (size > maxDocumentBytes) {
      const message = `Cannot read the XML body: expected at most ${maxDocumentBytes} bytes`;
      throw new S3Error("MaxMessageLengthExceeded", message);
    }
    if (size > bytes.length) bytes = Buffer.concat([bytes], Math.min(2 * size, maxDocumentBytes));
    bytes.set(chunk, size - chunk.length);
  }
  const result = schema.safeParse(size === 0 ? {} : parseXml(bytes.subarray(0, size), arrays));
  if (result.success) return result.data;
  const { path, message } = result.error.issues[0]!;
  throw malformed(`${path.join(".")}: ${message}`);
}

/** Parses a document as `readXml` describes. @throws S3Error `MalformedXML` */
export function parseXml(bytes: Buffer, arrays: readonly string[] = []): unknown {
  if (!isUtf8(bytes)) throw malformed("expected UTF-8");
  // Turn CDATA into ordinary text first, because the parser would decode references inside it.
  const text = bytes.toString().replace(section, (_all, data?: string) => content(data ?? ""));
  if (/<[!?]/.test(text)) throw malformed("a DOCTYPE is not allowed");
  if (text.length > maxDocumentBytes || text.split("<", maxTags).length === maxTags) {
    throw malformed("it has too much markup");
  }
  if (overlongTag.test(text)) throw malformed("a tag is too long or does not end");
  const parser = new XMLParser({
    processEntities: false,
    parseTagValue: false,
    trimValues: false,
    removeNSPrefix: true,
    // Building the path of each element as a string takes quadratic time.
    jPath: false,
    isArray: (name) => arrays.includes(name),
    tagValueProcessor: (_name, value) => decodeXmlText(value),
  });
  try {
    // Without validation, the parser accepts a truncated document.
    // oxlint-disable-next-line typescript/no-deprecated -- its successor is a separate package
    return parser.parse(text, true);
  } catch (error) {
    throw malformed((error as Error).message.slice(0, 200));
  }
}

function malformed(reason: string): S3Error {
  return new S3Error("MalformedXML", `Cannot read the XML body: ${reason}`);
}
