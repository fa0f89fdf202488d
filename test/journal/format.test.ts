import assert from "node:assert/strict";
import { cp, readFile } from "node:fs/promises";
import { crc32 } from "node:zlib";
import { readJournalFiles } from "../../src/journal/files.ts";
import {
  decodeSegmentHeader,
  encodeFrame,
  encodeSegmentHeader,
  sectorBytes,
} from "../../src/journal/format.ts";
import { verifyJournal } from "../../src/journal/inspect.ts";
import type { JournalState } from "../../src/raft/journal.ts";
import { entryAt } from "../contract/journal.ts";
import { JournalDirectory } from "../support/journal-directory.ts";
import { readDisk } from "../support/recorded-files.ts";
import { fileFormatVersion, formatVersion } from "../../src/lib/codec/format-version.ts";
import { fixturesOf } from "../compat/releases.ts";

const fixtures = `${fixturesOf(formatVersion)}/journal/`;
const names = ["plain", "segments", "reset", "torn"];

/** Converts the state to the fixture's format. */
function shown({ entries, ...rest }: JournalState): unknown {
  const texts = entries.map(({ payload, ...place }) => ({
    ...place,
    payload: Buffer.from(payload).toString("base64"),
  }));
  return JSON.parse(JSON.stringify({ ...rest, entries: texts }));
}

async function wantedOf(name: string): Promise<unknown> {
  return JSON.parse(await readFile(`${fixtures}${name}.json`, "utf8"));
}

describe("journal format", () => {
  for (const name of names) {
    it(`opens "${name}", appends to it and reopens it [slow]`, async () => {
      const directory = await JournalDirectory.make();
      try {
        await cp(`${fixtures}${name}`, directory.path, { recursive: true });
        const journal = await directory.open({ segmentBytes: 4096 });
        const { state } = journal;
        assert.deepEqual(shown(state), await wantedOf(name));
        const last = state.baseIndex + state.entries.length;
        for (let i = 1; i <= 20; i++) {
          await journal.append({ entries: [entryAt(last + i, 9, "x".repeat(i * 40))] });
        }
        await journal.close();
        const again = await directory.open();
        assert.deepEqual(
          again.state.entries.map((entry) => entry.index),
          Array.from({ length: state.entries.length + 20 }, (_, i) => state.baseIndex + 1 + i),
        );
        await again.close();
        const [newest = ""] = (await directory.segments()).slice(-1);
        const header = decodeSegmentHeader(await readFile(newest));
        assert.ok(typeof header !== "string" && header.version === fileFormatVersion);
      } finally {
        await directory.remove();
      }
    });
  }

  it("rejects a segment of another version, and treats a flipped version bit as corruption", async () => {
    const header = { salt: 7, startOffset: 0, sizeBytes: 4 * sectorBytes };
    const files = (first: Buffer) =>
      readDisk(new Map([["000000000000.wal", Buffer.concat([first], header.sizeBytes)]]));
    for (const version of [2, formatVersion + 1]) {
      await assert.rejects(verifyJournal(files(encodeSegmentHeader({ ...header, version }))), {
        code: "NotSupported",
        message: new RegExp(
          `the journal: it has format version ${version}, .* reads only .*${formatVersion}`,
        ),
      });
    }
    for (const version of [1, formatVersion]) {
      const own = encodeSegmentHeader({ ...header, version });
      own[9] = own[9]! ^ 4;
      await assert.rejects(verifyJournal(files(own)), { code: "Corrupt" });
    }
  });

  it("says that a newer version wrote a record", async () => {
    const header = { version: formatVersion, salt: 7, startOffset: 0, sizeBytes: 4 * sectorBytes };
    const frame = encodeFrame([{ type: "next", startOffset: 1 }], {
      offset: sectorBytes,
      salt: header.salt,
    });
    // An unknown type, with both CRCs recomputed.
    frame[32 + 4] = 99;
    frame.writeUInt32BE(crc32(frame.subarray(32, frame.readUInt32BE(0)), header.salt), 22);
    const length = crc32(frame.subarray(0, 4), header.salt);
    frame.writeUInt32BE(crc32(frame.subarray(8, 32), length), 4);
    const bytes = Buffer.concat([encodeSegmentHeader(header), frame], header.sizeBytes);
    await assert.rejects(verifyJournal(readDisk(new Map([["000000000000.wal", bytes]]))), {
      code: "NotSupported",
      message: "Cannot read the journal: a newer version wrote a record of type 99",
    });
  });

  it("leaves the fixture files unchanged", async () => {
    for (const name of names) {
      const { state } = await verifyJournal(readJournalFiles(`${fixtures}${name}`));
      assert.deepEqual(shown(state), await wantedOf(name));
    }
  });
});
