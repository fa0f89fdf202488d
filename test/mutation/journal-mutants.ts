/** Mutants of journal writes and crash recovery. */
import type { Mutant } from "./mutant.ts";

const journalSuites = [
  "test/journal/cases.test.ts test/journal/torn-or-damaged.test.ts",
  "test/journal/contract.test.ts test/journal/journal.test.ts test/journal/format.test.ts",
  "test/journal/recovery.test.ts",
];

export const journalMutants: readonly Mutant[] = [
  {
    name: "skips the frame payload checksum",
    file: "src/journal/format.ts",
    find: "frame.readUInt32BE(22) === crc32(body, header.salt) &&",
    replace: "",
    suites: journalSuites,
  },
  {
    name: "truncates a corrupt frame that was completely written",
    file: "src/journal/recovery.ts",
    find: "if (invalid !== undefined && !invalid.torn) {",
    replace: "if (invalid !== undefined && end < 0) {",
    suites: journalSuites,
  },
  {
    name: "truncates at an invalid frame although valid frames follow",
    file: "src/journal/recovery.ts",
    find: "const later = findFrame(bytes, at + sectorBytes, header);",
    replace: "const later = findFrame(bytes, bytes.length, header);",
    suites: journalSuites,
  },
  {
    name: "reports a torn write as corruption",
    file: "src/journal/format.ts",
    find: "const torn = blankSectorsOf(frame) > frame.readUInt32BE(18);",
    replace: "const torn = blankSectorsOf(frame) > frame.length;",
    suites: journalSuites,
  },
  {
    name: "omits the hard state from a new segment",
    file: "src/journal/journal.ts",
    find: 'if (term > 0) head.push({ type: "hardState", ...this.#hardState });',
    replace: "void term;",
    suites: journalSuites,
  },
  {
    name: "reports a failed write as successful",
    file: "src/journal/journal.ts",
    find: "        this.#fail(thrown, group);\n        break;",
    replace: "        void thrown;",
    suites: journalSuites,
  },
  {
    name: "removes a segment whose entries are still needed",
    file: "src/journal/segments.ts",
    find: "while (this.#sealed.length > 0 && this.#sealed[0]!.maxIndex <= index) {",
    replace: "while (this.#sealed.length > 0 && index >= 0) {",
    suites: journalSuites,
  },
  {
    name: "accepts a gap in the log",
    file: "src/journal/replay.ts",
    find: "if (entry.index > last.index + 1) {",
    replace: "if (entry.index < 0) {",
    suites: journalSuites,
  },
  {
    name: "treats an unsynced write by the journal thread as durable",
    file: "src/journal/files.ts",
    find: "const file = await open(join(files.directory, name), constants.O_RDWR | constants.O_DSYNC);",
    replace: "const file = await open(join(files.directory, name), constants.O_RDWR);",
    suites: ["test/journal/files.test.ts", "sim 120 2500"],
  },
  {
    name: "uses a new segment before its directory entry is durable",
    file: "src/journal/segments.ts",
    find: "      await files.rename(temporaryName, name);\n      await files.syncDirectory();\n",
    replace: "      await files.rename(temporaryName, name);\n",
    suites: [
      "test/journal/cases.test.ts test/journal/torn-or-damaged.test.ts",
      "test/journal/contract.test.ts test/journal/journal.test.ts test/journal/format.test.ts",
      "test/journal/recovery.test.ts",
      "test/journal/files.test.ts",
      "sim 120 2500",
    ],
  },
];
