/**
 * Parses the responses to ListObjectsV2 and ListObjectVersions. The SDK would take several times as
 * long, which matters for the index of a bucket. It also separates versions from delete markers, and
 * their times cannot restore the order, because those of AWS are whole seconds.
 */
import { Parser } from "saxen";
import { WeirError } from "../../lib/errors.ts";
import { storageClassField } from "../../lib/object-properties.ts";
import type { ListedObject } from "../object-store/responses.ts";
import type { RequestControl } from "./requests.ts";

/** An element below the root, with the text of those children that Weir reads. */
export interface ListingEntry {
  readonly tag: string;
  Key: string;
  Prefix: string;
  Size: string;
  ETag: string;
  LastModified: string;
  VersionId: string;
  StorageClass: string;
}

const entryTags = new Set(["Contents", "CommonPrefixes", "Version", "DeleteMarker"]);
const entryFields = new Set([
  "Key",
  "Prefix",
  "Size",
  "ETag",
  "LastModified",
  "VersionId",
  "StorageClass",
]);
type Field = Exclude<keyof ListingEntry, "tag">;

/** Empty until a response has arrived. */
export class ListingDocument {
  entries: ListingEntry[] = [];
  /** The text of the root's other children, such as `IsTruncated`. */
  fields = new Map<string, string>();
  readonly #operation: string;

  constructor(operation: string) {
    this.#operation = operation;
  }

  get isTruncated(): boolean {
    return this.fields.get("IsTruncated")?.trim() === "true";
  }

  /**
   * Reads a response. The SDK would take that of something other than S3, such as a proxy's sign-in
   * page, for an empty listing, and a sync would then drop all files.
   * @throws WeirError `UfsRejected` if it is no listing; `Unavailable` if it is incomplete
   */
  readonly onDocument: NonNullable<RequestControl["onDocument"]> = (xml) => {
    const { root, error } = this.#parse(xml);
    if (root === "Error") return "error";
    if (!/^List\w+(Result|Response|Output)$/.test(root)) {
      const reason = "the response is not a listing; check the endpoint, and any proxy before it";
      throw new WeirError("UfsRejected", `${this.#operation}: ${reason}`);
    }
    if (error === null) return "read";
    const message = `${this.#operation}: the listing is damaged or cut off`;
    throw new WeirError("Unavailable", message, { cause: error });
  };

  /** Decodes a key or a prefix. A server that ignores `encoding-type` sends them as they are. */
  decoded(name: string): string {
    if (!/[+%]/.test(name) || this.fields.get("EncodingType") !== "url") return name;
    // Both `+` and `%20` stand for a space.
    return decodeURIComponent(name.replaceAll("+", " "));
  }

  objectOf({ Key, Size, ETag, LastModified, StorageClass }: ListingEntry): ListedObject {
    const modified = LastModified === "" ? undefined : new Date(LastModified.trim());
    return {
      key: this.decoded(Key),
      size: Number(Size),
      etag: ETag,
      modified,
      ...storageClassField(StorageClass),
    };
  }

  #parse(xml: string): { root: string; error: Error | null } {
    const entries: ListingEntry[] = (this.entries = []);
    const fields = (this.fields = new Map<string, string>());
    let [root, name, depth] = ["", "", 0];
    let entry: ListingEntry | undefined;
    const onText = (text: string, decode?: (text: string) => string) => {
      if (entry === undefined) {
        if (depth === 2) fields.set(name, (fields.get(name) ?? "") + (decode?.(text) ?? text));
      } else if (depth === 3 && entryFields.has(name))
        entry[name as Field] += decode?.(text) ?? text;
    };
    const parser = new Parser();
    parser.on("openTag", (qualified) => {
      const tag = (name = qualified.slice(qualified.indexOf(":") + 1));
      if (++depth === 1) root = tag;
      if (depth !== 2 || !entryTags.has(tag)) return;
      entry = {
        tag,
        Key: "",
        Prefix: "",
        Size: "",
        ETag: "",
        LastModified: "",
        VersionId: "",
        StorageClass: "",
      };
      entries.push(entry);
    });
    parser.on("closeTag", () => {
      name = "";
      if (--depth < 2) entry = undefined;
    });
    parser.on("text", onText);
    parser.on("cdata", (text) => onText(text));
    parser.on("error", () => undefined);
    const error = parser.parse(xml);
    return { root, error };
  }
}
