/**
 * Reads the files that tell which objects a data set has: a list with one path per line, or the CSV
 * reports of an S3 Inventory. Neither need be sorted. They are turned into sorted runs, which the rest
 * of the build merges (runs.ts).
 */
import { pipeline, Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { createGunzip } from "node:zlib";
import { csvParseRows } from "d3-dsv";
import * as z from "zod";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { redactUri } from "../../lib/redact-uri.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { parseUfsUri } from "../../lib/ufs-uri.ts";
import type { IndexWork } from "../../rpc/protocol/data-sets.ts";
import { type MountTarget, unmountedId } from "../../rpc/protocol/tasks.ts";
import { below } from "../../ufs/object-store/keys.ts";
import { listedKeyOf } from "../../ufs/object-store/key-listing.ts";
import { latin1Of } from "../../ufs/paths.ts";
import type { ListedKey } from "../../ufs/entries.ts";
import type { UfsMounts } from "../mounts/ufs-mounts.ts";
import { asOfOption } from "../../lib/as-of.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { decodeText, linesOf, listedPath } from "../../lib/user-text.ts";

/** A row of a run. For a list, only `key` is known, and `size` holds the line number. */
export type SourceRow = Omit<ListedKey, "shown">;

export interface SourceContext {
  readonly mount: MountTarget;
  readonly mounts: Pick<UfsMounts, "useOnce">;
  /** Takes the next rows, and resolves when there is memory for more. */
  readonly add: (rows: readonly SourceRow[]) => Promise<void>;
  readonly maxRows: number;
  readonly signal: AbortSignal;
}

/** A file is read in ranges of this size, so that no download is open while a run is stored. */
const rangeBytes = 4 * 1024 ** 2;
const maxManifestBytes = 32 * 1024 ** 2;

const zonedTime = /^\d{4}-.*(Z|[+-]\d\d:?\d\d)$/;

const manifestSchema = z.object({
  sourceBucket: z.string(),
  fileFormat: z.string(),
  fileSchema: z.string(),
  files: z.array(z.object({ key: z.string() })),
});
const requiredColumns = ["Key", "Size", "LastModifiedDate", "ETag"];

const cannotUse = (uri: string) => `Cannot use "${redactUri(uri)}"`;

export function badSource(uri: string, reason: string): WeirError {
  return new WeirError("InvalidArgument", `${cannotUse(uri)}: ${reason}`);
}

/** Reads about `maxRows` lines of a list. Returns the work for the rest. */
export function readList(
  uri: string,
  start: Extract<IndexWork, { kind: "list" }>,
  context: SourceContext,
): Promise<IndexWork[]> {
  return withFile(uri, context, async ({ size, fingerprint, bytesFrom }) => {
    if ((start.fingerprint ?? fingerprint) !== fingerprint)
      throw badSource(uri, "it has changed during the build");
    let { offset, line } = start;
    const bad = (reason: string) => badSource(uri, `line ${line} ${reason}`);
    for await (const lines of linesOf(bytesFrom(offset), () => bad("is too long"))) {
      const rows: SourceRow[] = [];
      for (const text of lines) {
        const key = listedPath(text, bad).replace(/^\.\//, "");
        const fault = key === "" ? undefined : faultOf(key);
        if (fault !== undefined) throw bad(`has ${quoted(key)}, expected ${fault}`);
        if (key !== "") rows.push({ key, size: line, mtimeSec: 0, fingerprint: "" });
        offset += text.length + 1;
        line++;
      }
      await context.add(rows);
      if (line - start.line >= context.maxRows && offset < size)
        return [{ kind: "list", offset, line, fingerprint }];
    }
    return [];
  });
}

/** Returns what a line of a list should have been, unless it is valid. */
function faultOf(key: string): string | undefined {
  if (/^\/|^\w+:\/\//.test(key)) return "a path that is relative to the data set";
  if (key.endsWith("/")) return "the path of a file";
  if (/(?:^|\/)\.{0,2}(?:\/|$)/.test(key)) return 'a path without "//", "." or ".."';
  return undefined;
}

/** Returns the work for each report that an inventory's manifest names. */
export function readManifest(uri: string, context: SourceContext): Promise<IndexWork[]> {
  const [own, address] = [parseUfsUri(context.mount.uri), parseUfsUri(uri)];
  const isS3 = [context.mount, { uri }].every((each) => capabilitiesOf(each).hasVersions);
  if (!isS3 || !("authority" in own) || !("authority" in address))
    throw badSource(
      uri,
      "expected the manifest.json of an S3 Inventory, for a data set in a bucket",
    );
  return withFile(uri, context, async ({ size, bytesFrom }) => {
    const text =
      size > maxManifestBytes ? "" : decodeText(await buffer(bytesFrom(0)), cannotUse(uri));
    const { sourceBucket, fileFormat, fileSchema, files } = parsedManifest(uri, text);
    if (sourceBucket !== own.authority)
      throw badSource(
        uri,
        `it describes the bucket "${sourceBucket}", expected "${own.authority}"`,
      );
    if (fileFormat !== "CSV") throw badSource(uri, `its format is ${fileFormat}, expected CSV`);
    const columns = fileSchema.split(",").map((each) => each.trim());
    const missing = requiredColumns.filter((each) => !columns.includes(each));
    if (missing.length > 0) throw badSource(uri, `it lacks the fields ${missing.join(", ")}`);
    const bucket = `s3://${address.authority}`;
    const keys = new Set(files.map(({ key }) => key));
    return Array.from(keys, (key) => ({ kind: "report", uri: `${bucket}/${key}`, columns }));
  });
}

function parsedManifest(uri: string, text: string) {
  try {
    return manifestSchema.parse(JSON.parse(text));
  } catch {
    throw badSource(uri, "expected the manifest.json of an S3 Inventory");
  }
}

/** Reads the current objects of the data set from one report. Returns how many it has left out. */
export function readReport(
  { uri, columns }: Extract<IndexWork, { kind: "report" }>,
  context: SourceContext,
): Promise<number> {
  const own = parseUfsUri(context.mount.uri);
  const prefix = "prefix" in own ? below(own.prefix) : "";
  const [key, size, time, etag, version, isLatest, isDeleted] = [
    ...requiredColumns,
    "VersionId",
    "IsLatest",
    "IsDeleteMarker",
  ].map((name) => columns.indexOf(name));
  return withFile(uri, context, async ({ bytesFrom }) => {
    let [line, skipped] = [0, 0];
    const bad = () => badSource(uri, `line ${line} is no row of ${columns.join(", ")}`);
    for await (const lines of linesOf(gunzipped(uri, bytesFrom(0)), bad)) {
      const rows: SourceRow[] = [];
      // S3 URL-encodes the keys, so no field contains a line break, and a chunk's lines are whole rows.
      const text = decodeText(Buffer.from(lines.join("\n"), "latin1"), cannotUse(uri));
      for (const fields of csvParseRows(text)) {
        line++;
        if (fields.join("").trim() === "") continue;
        if (fields.length !== columns.length) throw bad();
        const isOld = fields[isLatest!]?.toLowerCase() === "false";
        if (isOld || fields[isDeleted!]?.toLowerCase() === "true") continue;
        // A spreadsheet rounds sizes to 1.2E+11, and writes dates that are ambiguous.
        if (!/^\d+$/.test(fields[size!]!) || !zonedTime.test(fields[time!]!)) throw bad();
        if (fields[etag!] === "") throw bad();
        const object = {
          key: decodedKey(fields[key!]!),
          size: Number(fields[size!]),
          etag: fields[etag!]!,
          modified: new Date(fields[time!]!),
          // An object from before versioning has an empty id, and requests name it "null".
          pinnedVersion: version === -1 ? undefined : fields[version!] || "null",
        };
        const isValid = Number.isSafeInteger(object.size);
        if (!isValid || object.key === "" || Number.isNaN(object.modified.getTime())) throw bad();
        if (!object.key.startsWith(prefix) || object.key === prefix) continue;
        const row = listedKeyOf(object, prefix.length);
        if (row.shown === row.key) rows.push(row);
        else skipped++;
      }
      await context.add(rows);
    }
    return skipped;
  });
}

/** Returns "" for an invalid encoding. */
function decodedKey(field: string): string {
  try {
    return decodeURIComponent(field.replaceAll("+", " "));
  } catch {
    return "";
  }
}

async function* gunzipped(
  uri: string,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  try {
    yield* pipeline(Readable.from(chunks), createGunzip({ chunkSize: 2 ** 18 }), () => undefined);
  } catch (error) {
    throw error instanceof WeirError ? error : badSource(uri, "it is not a complete gzip file");
  }
}

interface SourceFile {
  readonly size: number;
  readonly fingerprint: string;
  readonly bytesFrom: (offset: number) => AsyncIterable<Uint8Array>;
}

/** Opens a file by its URI. The data set's credentials apply if it is in the same kind of storage. */
function withFile<T>(
  uri: string,
  { mount, mounts, signal }: SourceContext,
  use: (file: SourceFile) => Promise<T>,
): Promise<T> {
  const slash = uri.lastIndexOf("/");
  const [directory, path] = [uri.slice(0, slash), latin1Of(uri.slice(slash + 1))];
  const own = Object.fromEntries(
    Object.entries(mount.options).filter(([key]) => key !== asOfOption),
  );
  const options = uri.split(":")[0] === mount.uri.split(":")[0] ? own : {};
  const parent = directory.endsWith("//") ? `${directory}/` : directory;
  return mounts
    .useOnce({ id: unmountedId, uri: parent, readOnly: true, options }, async (ufs) => {
      const stat = await ufs.stat(path);
      if (stat?.kind !== "file") throw new WeirError("NotFound", "there is no such file");
      const { size, fingerprint } = stat;
      async function* bytesFrom(from: number) {
        for (let offset = from; offset < size; offset += rangeBytes) {
          const length = Math.min(rangeBytes, size - offset);
          yield await buffer(ufs.read(path, { offset, length, fingerprint, signal }));
        }
      }
      return use({ size, fingerprint, bytesFrom });
    })
    .catch((error: unknown) => {
      if (!hasCode(error, "NotFound")) throw error;
      throw badSource(uri, "the workers find no such file; store it where all of them can read it");
    });
}
