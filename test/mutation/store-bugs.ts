/** Bugs in how the stores of other machines are spoken to. */
import type { Mutant } from "./mutant.ts";

const faults = ["test/ufs/s3/faults.test.ts"];
const local = ["test/ufs/local/local.test.ts"];

export const storeMutants: readonly Mutant[] = [
  {
    name: "writes over what others wrote to a bucket after its permit",
    file: "src/ufs/s3/fence.ts",
    find: 'seen === undefined ? { IfNoneMatch: "*" } : { IfMatch: written(seen) }',
    replace: "{}",
    suites: faults,
  },
  {
    name: "forgets the upload of a killed worker without aborting it",
    file: "src/ufs/s3/multipart.ts",
    find: "upload === undefined || (await this.#abort({ Bucket, ...upload }))",
    replace: "true",
    suites: faults,
  },
  {
    name: "asks a store that says to slow down again at once",
    file: "src/ufs/retries.ts",
    find: "const longest = Math.min(kind.firstPauseMs * 2 ** (count - 1), kind.longestPauseMs);",
    replace: "const longest = 1;",
    suites: ["test/ufs/retries.test.ts"],
  },
  {
    name: "mixes two versions of a file of a web server",
    file: "src/ufs/http/http.ts",
    find: "if (fingerprint !== undefined && found !== fingerprint) {",
    replace: "if (fingerprint === undefined && found === fingerprint) {",
    suites: ["test/ufs/http/http.test.ts"],
  },
  {
    name: "reads a file of HDFS that was replaced while it was opened",
    file: "src/ufs/webhdfs/webhdfs.ts",
    find: "opened === undefined || fingerprintOf(opened) !== fingerprintOf(status)",
    replace: "opened === undefined",
    suites: ["test/ufs/webhdfs/webhdfs.test.ts"],
  },
  {
    name: "fills a bucket with the holes of a sparse file",
    file: "src/ufs/holes.ts",
    find: "if (bytes <= maxBytes) return;",
    replace: "if (bytes >= 0) return;",
    suites: ["test/ufs/holes.test.ts"],
  },
  {
    name: "gives the zeros of a sparse file room on the disk",
    file: "src/ufs/local/content.ts",
    find: "if (!isHole(chunk)) {",
    replace: "if (!isHole(chunk) || offset >= 0) {",
    suites: local,
  },
  {
    name: "stands still while it leaves zeros out",
    file: "src/ufs/local/content.ts",
    find: "      await nextTurn();\n",
    replace: "      void nextTurn;\n",
    suites: local,
  },
  {
    name: "takes two objects for one where a server gives all the same etag",
    file: "src/ufs/s3/bucket.ts",
    find: "isUsableEtag(of.ETag) && present.ETag === of.ETag",
    replace: "present.ETag === of.ETag",
    suites: faults,
  },
  {
    name: "mixes two versions of a file of very many extents in its store",
    file: "src/worker/read/layout-pages.ts",
    find: "if (page.status.version !== version) {",
    replace: "if (page.status.version < version) {",
    suites: ["test/worker/read/layout-pages.test.ts"],
  },
  {
    name: "takes a file out of its layer before its copy is known for one",
    file: "src/ufs/union/copy-up.ts",
    find: "await layers.repairProvenance(path, write, found.stat, going);",
    replace: "await Promise.resolve();",
    suites: ["test/ufs/union/moves.test.ts"],
  },
  {
    name: "takes a kept object for an earlier one where all etags are alike",
    file: "src/ufs/s3/responses.ts",
    find: "[originKey]: objectFingerprint(head)",
    replace: '[originKey]: "-8-0"',
    suites: ["test/ufs/s3/responses.test.ts"],
  },
  {
    name: "replaces an object within its second where only time tells them apart",
    file: "src/ufs/s3/responses.ts",
    find: "timestampOf(LastModified).sec + 1",
    replace: "timestampOf(LastModified).sec",
    suites: ["test/ufs/s3/responses.test.ts"],
  },
];
