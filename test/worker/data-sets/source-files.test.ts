import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { gzipSync } from "node:zlib";
import { pinFingerprint } from "../../../src/lib/pinned-fingerprints.ts";
import {
  readManifest,
  readReport,
  type SourceContext,
  type SourceRow,
} from "../../../src/worker/data-sets/source-files.ts";

function contextOf(bytes: Buffer, rows: SourceRow[] = []) {
  const ufs = {
    stat: async () => ({ kind: "file", size: bytes.length, fingerprint: "f" }),
    read: () => Readable.from([bytes]),
  };
  return {
    mount: { uri: "s3://b", options: {} },
    mounts: { useOnce: (_: unknown, use: (opened: unknown) => unknown) => use(ufs) },
    add: async (more: SourceRow[]) => void rows.push(...more),
  } as unknown as SourceContext;
}

describe("an S3 Inventory", () => {
  const columns = ["Key", "Size", "LastModifiedDate", "ETag", "IsLatest"];
  const time = "2026-01-02T03:04:05.000Z";
  const rowsOf = async (text: string) => {
    const rows: SourceRow[] = [];
    const work = { kind: "report", uri: "s3://r/0.csv.gz", columns } as const;
    await readReport(work, contextOf(gzipSync(text), rows));
    return rows.map(({ key, size }) => [key, size]);
  };

  it("may have a manifest with a byte order mark", async () => {
    const manifest = { sourceBucket: "b", fileFormat: "CSV", fileSchema: columns.join(", ") };
    const text = `\ufeff${JSON.stringify({ ...manifest, files: [{ key: "0" }] })}`;
    const work = await readManifest("s3://r/manifest.json", contextOf(Buffer.from(text)));
    assert.deepEqual(work, [{ kind: "report", uri: "s3://r/0", columns }]);
  });

  it("may have a report that another program has saved", async () => {
    const text = `\ufeff"a,b",1,${time},e,TRUE\r\n\r\nold,2,${time},e,FALSE\r\nc+d,3,2026-01-02T03:04:05+02:00,e,true`;
    assert.deepEqual(await rowsOf(text), [
      ["a,b", 1],
      ["c d", 3],
    ]);
  });

  it("pins the null version of an object with an empty version id", async () => {
    const rows: SourceRow[] = [];
    const work = { kind: "report", uri: "s3://r/0.csv.gz", columns } as const;
    const versioned = { ...work, columns: [...columns, "VersionId"] };
    await readReport(versioned, contextOf(gzipSync(`a,1,${time},e,true,""\n`), rows));
    await readReport(work, contextOf(gzipSync(`a,1,${time},e,true\n`), rows));
    assert.deepEqual(
      rows.map(({ fingerprint }) => fingerprint),
      [pinFingerprint("e", "null"), "e"],
    );
  });

  it("is refused if a spreadsheet has rounded a size or rewritten a date", async () => {
    for (const fields of [`"1.2E+11","${time}"`, '"1","01/02/2026"'])
      await assert.rejects(rowsOf(`"a",${fields},"e","true"\n`), /line 1 is no row of/);
  });
});
