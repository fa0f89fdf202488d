import assert from "node:assert/strict";
import {
  isExpectedVersion,
  type ObjectTimes,
} from "../../../src/rpc/inode-rules/object-versions.ts";
import type { BaseVersion } from "../../../src/rpc/protocol/conflicts.ts";

describe("an object with the expected ETag", () => {
  const at = (sec: number) => ({ sec, nsec: 0 });
  const plain = (sec: number) => ({ mtime: at(sec), writtenSec: sec, isWriteTime: true });
  const copied = (sec: number) => ({ mtime: at(sec), writtenSec: 900, isCopiedTime: true });
  const given = (sec: number) => ({ mtime: at(sec), writtenSec: 900 });
  const version = { fingerprint: "etag", size: 0, mtime: at(500), writtenSec: 100 };
  const none = { object: undefined, target: undefined, uploads: [] };
  const uploaded = { ...none, object: version };
  const listed = { ...none, object: { ...version, mtime: at(100) } };
  const unconfirmed = { ...none, uploads: [version] };

  const cases: [string, BaseVersion, ObjectTimes, boolean][] = [
    ["has the recorded time", uploaded, plain(100), true],
    ["is from the second before the response", uploaded, plain(99), true],
    ["is from the next second", listed, plain(101), false],
    ["was merely written in the second of the mtime", uploaded, plain(500), false],
    ["has the upload's mtime", uploaded, given(500), true],
    ["has another cluster's mtime", uploaded, given(501), false],
    ["has an mtime that a listing could not show", listed, given(7), true],
    ["is a copy of the listed object", listed, copied(100), true],
    ["is a copy of a later object", listed, copied(101), false],
    ["has the mtime of an unconfirmed upload", unconfirmed, given(500), true],
    ["lacks the mtime of an unconfirmed upload", unconfirmed, plain(500), false],
    ["was observed by the request", { ...none, observed: [version] }, plain(100), true],
  ];
  for (const [what, base, found, expected] of cases) {
    it(`is ${expected ? "the expected" : "another"} version if it ${what}`, () => {
      assert.equal(isExpectedVersion(base, found), expected);
    });
  }
});
