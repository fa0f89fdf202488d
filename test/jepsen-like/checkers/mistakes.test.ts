import assert from "node:assert/strict";
import { checkMistakes, duePaths } from "../../../jepsen-like/mistakes/checker.ts";
import { bytesOf, FoundRecords, identify } from "../../../jepsen-like/mistakes/content.ts";
import type { Input, MistakesOperation, Output } from "../../../jepsen-like/mistakes/operations.ts";

type Event = Pick<MistakesOperation, "input" | "result"> & { readonly lasts?: number };

const size = 256;
const first = { path: "/f", version: 1, size };
const second = { ...first, version: 2 };

const ok = (input: Input, output?: Output): Event => ({
  input,
  result: { kind: "ok", output, position: 0 },
});
const write = (content = first, via: "sdk" | "ufs" = "sdk") =>
  ok({ kind: "write", via, isSynced: false, ...content });
const append = (to: number) => ok({ kind: "append", ...first, size: to });
const read = (output: Output, isFinal = false) =>
  ok({ kind: "read", path: "/f", via: "sdk", isFinal }, output);
const failed = (event: Event): Event => ({ ...event, result: { kind: "unknown", code: "EIO" } });
const failedFinalRead = failed(read(undefined, true));
const save = (name: string) => ok({ kind: "save", name });
const rewind = (name?: string) => ok({ kind: "rewind", name });
const search = (sizes: Record<string, number>, after?: "erasure" | "discard") =>
  ok({ kind: "search", ...(after && { after }) }, { sizes });
/** Makes an event overlap the next one. */
const slow = (event: Event): Event => ({ ...event, lasts: 17 });

function historyOf(events: readonly Event[]): MistakesOperation[] {
  return events.map(({ input, result, lasts = 5 }, i) => {
    const calledNs = BigInt(10 * i);
    return { client: 0, input, result, calledNs, returnedNs: calledNs + BigInt(lasts) };
  });
}

function accepts(...events: Event[]): void {
  assert.deepEqual(checkMistakes(historyOf(events)), []);
}

function rejects(explanation: RegExp, ...events: Event[]): void {
  const violations = checkMistakes(historyOf(events));
  assert.equal(violations.length, 1);
  assert.match(violations[0]!.explanation, explanation);
}

describe("the checker of the mistakes workload", () => {
  it("rejects another file's bytes and garbage, even for a file that a restore forgot", () => {
    const forgotten = [save("a"), write(), rewind("a")];
    rejects(/the bytes of \/g/, ...forgotten, read({ ...first, path: "/g" }));
    rejects(/wrong bytes/, ...forgotten, read({ garbage: "zeros" }));
    rejects(/version 2/, ...forgotten, read(second), write(second));
    accepts(...forgotten, read(first), read("absent", true), failedFinalRead);
  });

  it("accepts a part of a file only if its write failed, or overlapped the read or a save", () => {
    for (const part of ["empty", { ...first, size: 128 }] as const) {
      rejects(/empty|128 bytes/, write(), read(part));
      rejects(/empty|128 bytes/, save("a"), write(), rewind("a"), read(part));
      rejects(/empty|128 bytes/, slow(write()), save("a"), read(part));
      accepts(failed(write()), read(part));
      accepts(slow(write()), read(part));
      accepts(slow(write()), save("a"), rewind("a"), read(part, true));
    }
  });

  it("rejects outdated bytes, unless the metadata went back to them", () => {
    rejects(/outdated/, write(), write(second), read(first));
    rejects(/outdated/, write(), write(second), save("a"), rewind("a"), read(first));
    rejects(/outdated/, append(128), append(256), read({ ...first, size: 128 }));
    accepts(write(), save("a"), write(second), rewind("a"), read(first), read(second));
    accepts(append(128), save("a"), append(256), rewind("a"), read({ ...first, size: 128 }, true));
  });

  it("requires a file after a repair exactly if the restored state has it", () => {
    const backups = [save("older"), write(), save("newer")];
    rejects(/unreadable/, ...backups, rewind("newer"), failedFinalRead);
    rejects(/vanished/, ...backups, rewind("older"), rewind("newer"), read("absent", true));
    rejects(/vanished/, ...backups, rewind(), rewind("newer"), read("absent", true));
    accepts(...backups, rewind("newer"), failed(read(undefined)));
    accepts(...backups, rewind("newer"), rewind("older"), read("absent", true));
    accepts(...backups, rewind("older"), save("last"), rewind("last"), read("absent", true));
    assert.deepEqual([...duePaths(historyOf([...backups, rewind("newer")]), 99n)], ["/f"]);
    assert.deepEqual([...duePaths(historyOf([...backups, rewind("older")]), 99n)], []);
  });

  it("requires a file of the UFS in any cluster, and a write that followed the rewind", () => {
    rejects(/vanished/, write(first, "ufs"), rewind(), read("absent"));
    rejects(/vanished/, rewind(), write(), read("absent"));
    accepts(slow(write()), rewind(), read("absent", true));
  });

  it("does not require a restored version that was overwritten after its backup", () => {
    const events = [write(), save("a"), write(second), rewind("a")];
    accepts(...events, failedFinalRead, search({ "/f#2": size }));
  });

  it("requires every byte of an acknowledged write on a disk, also after a restore", () => {
    rejects(/destroyed/, save("a"), write(), rewind("a"), search({}), search({}));
    rejects(/destroyed/, append(128), save("a"), append(256), rewind("a"), search({ "/f#1": 128 }));
    rejects(/destroyed/, append(128), failed(append(256)), search({}));
    accepts(write(), search({ "/f#1": size }));
    accepts(failed(write()), search({}));
    accepts(slow(write()), search({}));
    accepts(write(), failed(write(second)), search({}));
  });

  it("excuses only the data that the operator erased, or discarded when it was unknown", () => {
    accepts(write(), search({ "/f#1": size }), search({}, "erasure"), failedFinalRead, search({}));
    rejects(/destroyed/, write(), search({}), search({}, "erasure"));
    rejects(/destroyed/, write(), search({ "/f#1": size }, "erasure"), search({}));
    const forgotten = [save("a"), write(), rewind("a")];
    accepts(...forgotten, search({ "/f#1": size }, "discard"), search({}));
    rejects(/destroyed/, ...forgotten, search({}), search({}, "discard"));
    rejects(/destroyed/, search({}, "discard"), ...forgotten, search({}));
    rejects(/destroyed/, write(), save("a"), rewind("a"), search({}, "discard"));
  });
});

describe("the contents of the mistakes workload", () => {
  const content = { path: "/cache-only/file-1", version: 3, size: 512 };
  const bytes = bytesOf(content);

  it("identify themselves, and any changed, moved or missing byte", () => {
    assert.deepEqual(identify(bytes), content);
    assert.deepEqual(identify(bytes.subarray(0, 128)), { ...content, size: 128 });
    assert.equal(identify(Buffer.alloc(0)), "empty");
    const mixed = [bytes.subarray(0, 256), bytesOf({ ...content, version: 4 }).subarray(256)];
    const wrong = [Buffer.concat(mixed), bytes.subarray(128), bytes.subarray(0, 200)];
    for (const at of bytes.keys()) wrong.push(Buffer.from(bytes).fill(0, at, at + 1));
    for (const each of wrong) assert(Object.hasOwn(identify(each) as object, "garbage"));
  });

  it("are found in pieces at any position of raw files, up to their first gap", () => {
    const found = new FoundRecords();
    found.add(Buffer.concat([Buffer.alloc(7), bytes.subarray(0, 128), bytes.subarray(256)]));
    assert.deepEqual(found.sizes(), { "/cache-only/file-1#3": 128 });
    found.add(bytes.subarray(100, 300));
    assert.deepEqual(found.sizes(), { "/cache-only/file-1#3": 512 });
  });
});
